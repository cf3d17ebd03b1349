//! Sorts any number of records by key, with an external merge sort.
//!
//! ```text
//!   input ─► chunk in memory ─► sorted ─► run on disk ──┐
//!            chunk in memory ─► sorted ─► run on disk ──┼─► merged: the last of equal keys
//!            chunk in memory ─► sorted ─► run on disk ──┘
//! ```
//!
//! Runs are in the order of the input. If several contain the same key, the one in the last run
//! wins, as if the records had been written one after the other. Sorted input makes one run,
//! however long it is; input that fits into memory makes none.
//!
//! A run is an unnamed file, so nothing is left of it however the program ends. Its record format:
//!
//! ```text
//!   | crc32c of the rest | key length | value length | key | value |      lengths: 4 bytes each
//! ```
//!
//! # Invariants
//! * There are at most [`FAN_IN`] runs of a generation. That many are merged into one of the next,
//!   so each record is written once per generation, and only a few files are open at once.

use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use crate::exit::{Code, Failure, Result};
use crate::form::shown;

/// Number of runs that are merged at once. Each takes a file and a buffer.
const FAN_IN: usize = 64;

/// Buffer size of a run in bytes, large enough for efficient reads from a disk.
const BUFFER_BYTES: usize = 128 << 10;

/// Approximate memory for a record, besides its key and value.
const RECORD_BYTES: usize = 96;

type Record = (Vec<u8>, Vec<u8>);

/// Collects records in any order.
pub(super) struct Sorter {
    folder: PathBuf,
    chunk_bytes_max: usize,
    chunk: Vec<Record>,
    chunk_bytes: usize,
    /// In the order of the input, with decreasing generations.
    runs: Vec<Run>,
}

impl Sorter {
    /// Returns a sorter that uses `bytes` of memory, and files in `folder` beyond that.
    pub(super) fn new(folder: &Path, bytes: usize) -> Sorter {
        Sorter {
            folder: folder.to_path_buf(),
            chunk_bytes_max: bytes,
            chunk: Vec::new(),
            chunk_bytes: 0,
            runs: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result {
        self.chunk_bytes += key.len() + value.len() + RECORD_BYTES;
        self.chunk.push((key, value));
        if self.chunk_bytes >= self.chunk_bytes_max {
            self.end_chunk()?;
        }
        Ok(())
    }

    /// Visits the records in the order of their keys. If a key occurs several times, the last
    /// record wins.
    pub(super) fn finish(mut self, mut visit: impl FnMut(&[u8], &[u8]) -> Result) -> Result {
        if self.runs.is_empty() {
            sort(&mut self.chunk);
            return self.chunk.iter().try_for_each(|(key, value)| visit(key, value));
        }
        self.end_chunk()?;
        merge(std::mem::take(&mut self.runs), &mut visit)
    }

    /// Appends the chunk to the last run if its keys follow those of the run, or else to a new run.
    fn end_chunk(&mut self) -> Result {
        sort(&mut self.chunk);
        let Some((first, _)) = self.chunk.first() else { return Ok(()) };
        let goes_on = self.runs.last().is_some_and(|run| run.is_open() && run.last_key < *first);
        if !goes_on {
            let run = self.create(0)?;
            self.runs.push(run);
        }
        if let Some(run) = self.runs.last_mut() {
            for (key, value) in self.chunk.drain(..) {
                run.write(&key, &value)?;
            }
        }
        self.chunk_bytes = 0;
        self.merge_generations()
    }

    fn merge_generations(&mut self) -> Result {
        while let Some(generation) = self.runs.last().map(|run| run.generation) {
            let same = self.runs.iter().rev().take_while(|run| run.generation == generation);
            let count = same.count();
            if count < FAN_IN {
                return Ok(());
            }
            let mut merged = self.create(generation + 1)?;
            let runs = self.runs.split_off(self.runs.len() - count);
            merge(runs, &mut |key, value| merged.write(key, value))?;
            self.runs.push(merged);
        }
        Ok(())
    }

    fn create(&self, generation: u32) -> Result<Run> {
        let path = self.folder.clone();
        let file = tempfile::tempfile_in(&path).map_err(|error| {
            let failure = Failure::of_io(
                &shown(&path),
                "create a temporary file there to sort records in",
                &error,
            );
            failure.and(": name another folder with --tmp")
        })?;
        Ok(Run {
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            path,
            last_key: Vec::new(),
            generation,
        })
    }
}

/// Sorts records, and keeps the last of those with equal keys.
fn sort(chunk: &mut Vec<Record>) {
    // The sort is stable: records with equal keys stay in the order of the input.
    chunk.sort_by(|a, b| a.0.cmp(&b.0));
    chunk.dedup_by(|later, kept| {
        let is_same = later.0 == kept.0;
        if is_same {
            std::mem::swap(&mut later.1, &mut kept.1);
        }
        is_same
    });
}

/// A run that is being written.
struct Run {
    file: BufWriter<File>,
    path: PathBuf,
    last_key: Vec<u8>,
    /// Number of times that its records were merged.
    generation: u32,
}

impl Run {
    /// Returns true if the run can be extended. Merged runs cannot.
    fn is_open(&self) -> bool {
        self.generation == 0
    }

    fn write(&mut self, key: &[u8], value: &[u8]) -> Result {
        let lengths = lengths_of(key, value);
        let crc = crc_of(&lengths, key, value).to_le_bytes();
        for part in [&crc[..], &lengths, key, value] {
            self.file.write_all(part).map_err(Failure::io(&self.path, "write"))?;
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        Ok(())
    }

    fn read(self) -> Result<Reader> {
        let path = self.path;
        let flushed = self.file.into_inner().map_err(io::IntoInnerError::into_error);
        let mut file = flushed.map_err(Failure::io(&path, "write"))?;
        file.rewind().map_err(Failure::io(&path, "read"))?;
        let file = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut reader = Reader { file, path, head: [[0; 4]; 3], key: Vec::new(), is_done: false };
        reader.advance()?;
        Ok(reader)
    }
}

fn lengths_of(key: &[u8], value: &[u8]) -> [u8; 8] {
    let mut lengths = [0; 8];
    lengths[..4].copy_from_slice(&(key.len() as u32).to_le_bytes());
    lengths[4..].copy_from_slice(&(value.len() as u32).to_le_bytes());
    lengths
}

fn crc_of(lengths: &[u8], key: &[u8], value: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(lengths), key);
    crc32c::crc32c_append(crc, value)
}

/// A run that is being read, positioned between a key and its value: values may be too long for
/// each run to have one in memory.
struct Reader {
    file: BufReader<File>,
    path: PathBuf,
    /// The checksum and the lengths of the record.
    head: [[u8; 4]; 3],
    key: Vec<u8>,
    is_done: bool,
}

/// Reads a key or a value. A wrong length is found by the checksum.
fn read_part(file: impl Read, length: [u8; 4], part: &mut Vec<u8>) -> io::Result<()> {
    part.clear();
    file.take(u32::from_le_bytes(length).into()).read_to_end(part).map(drop)
}

impl Reader {
    /// Reads the next key.
    fn advance(&mut self) -> Result {
        let read = self.file.read_exact(self.head.as_flattened_mut());
        match read.and_then(|()| read_part(&mut self.file, self.head[1], &mut self.key)) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => self.is_done = true,
            read => read.map_err(Failure::io(&self.path, "read"))?,
        }
        Ok(())
    }

    /// Reads the value of the key, and checks both.
    fn read_value(&mut self, value: &mut Vec<u8>) -> Result {
        read_part(&mut self.file, self.head[2], value).map_err(Failure::io(&self.path, "read"))?;
        if crc_of(self.head[1..].as_flattened(), &self.key, value).to_le_bytes() != self.head[0] {
            return Err(Failure::with_code(
                Code::Damaged,
                format!(
                    "{}: a temporary file was not read back as it was written: check the disk, \
                     or name another folder with --tmp",
                    shown(&self.path)
                ),
            ));
        }
        Ok(())
    }
}

/// Visits the records of runs in order. If a key occurs several times, the last run wins.
fn merge(runs: Vec<Run>, visit: &mut dyn FnMut(&[u8], &[u8]) -> Result) -> Result {
    let mut readers: Vec<Reader> = runs.into_iter().map(Run::read).collect::<Result<_>>()?;
    readers.retain(|reader| !reader.is_done);
    // A heap of readers with the smallest key on top. For equal keys, the earlier run is above the
    // later.
    let before = |readers: &[Reader], a: usize, b: usize| -> bool {
        readers[a].key.cmp(&readers[b].key).then(a.cmp(&b)) == Ordering::Less
    };
    let mut heap: Vec<usize> = Vec::with_capacity(readers.len());
    for at in 0..readers.len() {
        heap.push(at);
        sift_up(&mut heap, |a, b| before(&readers, a, b));
    }
    let mut last: Option<Record> = None;
    while let Some(&at) = heap.first() {
        let reader = &mut readers[at];
        // Records with equal keys come in the order of the input.
        if let Some((key, value)) = last.as_ref().filter(|(key, _)| *key != reader.key) {
            visit(key, value)?;
        }
        let (key, value) = last.get_or_insert_default();
        reader.read_value(value)?;
        std::mem::swap(key, &mut reader.key);
        reader.advance()?;
        if reader.is_done {
            heap.swap_remove(0);
        }
        sift_down(&mut heap, |a, b| before(&readers, a, b));
    }
    last.iter().try_for_each(|(key, value)| visit(key, value))
}

fn sift_up(heap: &mut [usize], before: impl Fn(usize, usize) -> bool) {
    let mut at = heap.len() - 1;
    while at > 0 && before(heap[at], heap[(at - 1) / 2]) {
        heap.swap(at, (at - 1) / 2);
        at = (at - 1) / 2;
    }
}

fn sift_down(heap: &mut [usize], before: impl Fn(usize, usize) -> bool) {
    let mut at = 0;
    loop {
        let mut least = at;
        for child in [2 * at + 1, 2 * at + 2] {
            if child < heap.len() && before(heap[child], heap[least]) {
                least = child;
            }
        }
        if least == at {
            return;
        }
        heap.swap(at, least);
        at = least;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::{process, thread};

    use super::*;

    /// Pseudorandom numbers, the same in each run.
    fn numbers(count: usize) -> impl Iterator<Item = u64> {
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        (0..count).map(move |_| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state
        })
    }

    fn check(input: Vec<Record>, bytes: usize, runs_max: usize) {
        // Files are named after the process, and tests run at the same time, so each needs its own
        // folder.
        let folder = std::env::temp_dir().join(format!(
            "holm-sort-{}-{:?}",
            process::id(),
            thread::current().id()
        ));
        std::fs::create_dir_all(&folder).unwrap();
        let mut sorter = Sorter::new(&folder, bytes);
        let mut expected = BTreeMap::new();
        for (key, value) in input {
            sorter.push(key.clone(), value.clone()).unwrap();
            expected.insert(key, value);
            assert!(sorter.chunk_bytes <= bytes, "{} bytes", sorter.chunk_bytes);
            assert!(sorter.runs.len() <= runs_max, "{} runs", sorter.runs.len());
        }
        let mut found = Vec::new();
        let visit = |key: &[u8], value: &[u8]| {
            found.push((key.to_vec(), value.to_vec()));
            Ok(())
        };
        sorter.finish(visit).unwrap();
        assert!(found == expected.into_iter().collect::<Vec<_>>());
        std::fs::remove_dir_all(&folder).unwrap();
    }

    fn records(count: usize, keys: u64) -> Vec<Record> {
        let record = |(at, number): (usize, u64)| {
            let key = format!("{:05}", number % keys).into_bytes();
            (key, format!("{at}{}", "x".repeat((number % 50) as usize)).into_bytes())
        };
        numbers(count).enumerate().map(record).collect()
    }

    #[test]
    fn records_come_in_order_and_the_last_of_equal_keys_counts() {
        for (count, bytes) in [(0, 1000), (1, 1), (100, 1 << 20), (3000, 5000), (3000, 200)] {
            check(records(count, 100_000), bytes, 3 * FAN_IN);
            check(records(count, 700), bytes, 3 * FAN_IN);
            check(records(count, 3), bytes, 3 * FAN_IN);
        }
    }

    #[test]
    fn thousands_of_runs_are_merged_on_the_way() {
        // One run per record gives several generations.
        check(records(9000, 2000), 1, 3 * FAN_IN);
    }

    #[test]
    fn sorted_input_makes_one_run() {
        let sorted = (0..5000u32).map(|number| (number.to_be_bytes().to_vec(), vec![1; 10]));
        check(sorted.collect(), 3000, 1);
    }

    #[test]
    fn a_flipped_bit_in_a_run_is_seen() {
        let mut sorter = Sorter::new(&std::env::temp_dir(), 1);
        sorter.push(b"b".to_vec(), b"1".to_vec()).unwrap();
        sorter.push(b"a".to_vec(), b"2".to_vec()).unwrap();
        let run = &mut sorter.runs[0].file;
        run.flush().unwrap();
        run.seek(io::SeekFrom::Start(13)).unwrap();
        run.write_all(b"3").unwrap();
        let failure = sorter.finish(|_, _| Ok(())).unwrap_err();
        assert!(failure.message().contains("--tmp"), "{failure:?}");
    }
}

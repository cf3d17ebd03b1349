//! The cells: each workload with each of its numbers of threads.
//!
//! | group | begins with | what it measures |
//! |---|---|---|
//! | `commit` | nothing | durable commits: the speed of the log |
//! | `fill` | nothing | writes without a sync, in key order and in random order |
//! | `overwrite` | nothing, and fills it | the cost of reclaiming space during writes |
//! | `hot` | the records, flushed and compacted | reads from memory |
//! | `loaded` | the records as the loading program left them | the same, before compaction |
//! | `paged` | as `hot`, with a tenth of the memory | reads from the system's page cache |
//! | `cold` | the same, or more of them | reads from disk |
//! | `transaction` | a copy of the hot records | YCSB, and read-modify-write |
//! | `mixed` | a copy of the hot records | the effect of a writer on concurrent readers |
//! | `queue` | nothing | deletes that accumulate before the next key to read |
//! | `large` | nothing | values of 1, 16 and 256 KiB |
//! | `open` | the records, closed or killed | time to the first read |

use crate::peer::Role;
use crate::records::VALUE_BYTES;
use crate::ycsb::Mix;

/// The order of the keys of a fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Random,
}

/// The state in which a cell that reads finds the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Compacted, and read once.
    Hot,
    /// As the program that loaded it left it, and read once.
    Loaded,
    /// Compacted; memory for a tenth of the data, the rest in the system's page cache.
    Paged,
    /// Compacted; memory for a tenth of the data, the rest on disk only.
    Cold,
}

/// The operation that a cell repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Commits,
    CommitsAsync,
    /// The order, and the rows of a transaction.
    Fill(Order, u64),
    Overwrite,
    Get(State),
    GetView,
    Absent(State),
    Scan(State),
    ScanAll(State),
    Ycsb(Mix),
    ReadModifyWrite,
    Mixed,
    Queue,
    /// KiB of a value.
    LargeFill(u64),
    LargeOverwrite(u64),
    OpenClean,
    OpenAfterKill,
}

/// A workload with its width: threads, or commits in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    pub(crate) workload: Workload,
    pub(crate) width: usize,
}

/// The data a cell begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Begin {
    Empty,
    /// Flushed and compacted records; the cell only reads.
    Hot,
    /// A copy of `Hot`, which the cell may change.
    HotCopy,
    /// Like `Hot`, but more records than the caches hold: from the disk or from the page cache.
    Cold,
    /// Records as they are after loading and closing the store.
    Closed,
}

/// Rows of one scan.
pub(crate) const SCAN_ROWS: usize = 100;
/// Rows of one transaction that overwrites.
pub(crate) const OVERWRITE_BATCH: u64 = 100;
/// Number of times that all data is overwritten before the measurement, so that the store reaches a
/// steady state, and during it.
pub(crate) const OVERWRITE_ROUNDS: (u64, u64) = (1, 3);
/// Rows of a full scan that are timed together.
pub(crate) const SCAN_ALL_ROWS: u64 = 1000;
/// Bytes of large values for each record that the user requested: writing and overwriting as much
/// data as in a million records takes a few seconds.
const LARGE_BYTES_PER_RECORD: u64 = 256;

impl Workload {
    pub(crate) fn name(self) -> String {
        let cold = |state, name: &str| match state {
            State::Hot => name.to_owned(),
            State::Loaded => format!("{name}-loaded"),
            State::Paged => format!("{name}-paged"),
            State::Cold => format!("{name}-cold"),
        };
        match self {
            Workload::Commits => "commits".to_owned(),
            Workload::CommitsAsync => "commits-async".to_owned(),
            Workload::Fill(Order::Ascending, batch) => format!("fill-seq-{batch}"),
            Workload::Fill(Order::Random, batch) => format!("fill-rand-{batch}"),
            Workload::Overwrite => "overwrite".to_owned(),
            Workload::Get(state) => cold(state, "get"),
            Workload::GetView => "get-view".to_owned(),
            Workload::Absent(state) => cold(state, "absent"),
            Workload::Scan(state) => cold(state, "scan"),
            Workload::ScanAll(state) => cold(state, "scan-all"),
            Workload::Ycsb(mix) => format!("ycsb-{}", mix.letter()),
            Workload::ReadModifyWrite => "rmw".to_owned(),
            Workload::Mixed => "mixed".to_owned(),
            Workload::Queue => "queue".to_owned(),
            Workload::LargeFill(kib) => format!("fill-{kib}k"),
            Workload::LargeOverwrite(kib) => format!("overwrite-{kib}k"),
            Workload::OpenClean => "open-clean".to_owned(),
            Workload::OpenAfterKill => "open-after-kill".to_owned(),
        }
    }

    /// Returns the name of the workload's group.
    pub(crate) fn group(self) -> &'static str {
        match self {
            Workload::Commits | Workload::CommitsAsync => "commit",
            Workload::Fill(..) => "fill",
            Workload::Overwrite => "overwrite",
            Workload::GetView => "hot",
            Workload::Get(state)
            | Workload::Absent(state)
            | Workload::Scan(state)
            | Workload::ScanAll(state) => match state {
                State::Hot => "hot",
                State::Loaded => "loaded",
                State::Paged => "paged",
                State::Cold => "cold",
            },
            Workload::Ycsb(_) | Workload::ReadModifyWrite => "transaction",
            Workload::Mixed => "mixed",
            Workload::Queue => "queue",
            Workload::LargeFill(_) | Workload::LargeOverwrite(_) => "large",
            Workload::OpenClean | Workload::OpenAfterKill => "open",
        }
    }

    pub(crate) fn description(self) -> String {
        let cold = |state, what: &str| match state {
            State::Hot => what.to_owned(),
            State::Loaded => format!("{what}; as the loading program left them"),
            State::Paged => {
                format!("{what}; memory for a tenth of the data, the rest in the page cache")
            }
            State::Cold => format!("{what}; memory for a tenth of the data, no page cache"),
        };
        let text = match self {
            Workload::Commits => "durable puts, one a transaction, a thread each",
            Workload::CommitsAsync => {
                "durable puts, one a transaction, many in flight on few threads"
            }
            Workload::Fill(order, batch) => {
                let order = match order {
                    Order::Ascending => "in the order of their keys",
                    Order::Random => "in random order",
                };
                return format!("records/s {order}, {batch} to a transaction, no sync");
            }
            Workload::Overwrite => {
                "records/s overwritten in random order, 100 to a transaction, after all were once"
            }
            Workload::Get(state) => {
                return cold(state, "point reads of loaded keys, each in its own read transaction");
            }
            Workload::GetView => "point reads of loaded keys, all in one read view",
            Workload::Absent(state) => {
                return cold(state, "point reads of absent keys, each in its own read transaction");
            }
            Workload::Scan(state) => {
                return cold(state, "scans of 100 rows from a random key, each in its own view");
            }
            Workload::ScanAll(state) => {
                return cold(state, "rows/s of scans of everything; latency of a thousand rows");
            }
            Workload::Ycsb(mix) => {
                return format!("{}; keys zipfian (0.99), no sync", mix.description());
            }
            Workload::ReadModifyWrite => {
                "read-modify-write transactions on zipfian keys (0.99), no sync"
            }
            Workload::Mixed => {
                "point reads beside one thread that overwrites 20 000 records a second, by hundreds"
            }
            Workload::Queue => {
                "a put at the tail, a seek to the first key, and its delete, no sync"
            }
            Workload::LargeFill(kib) => {
                return format!(
                    "values/s of {kib} KiB in random order, about 256 KiB to a \
                                transaction, no sync"
                );
            }
            Workload::LargeOverwrite(kib) => {
                return format!(
                    "values/s of {kib} KiB overwritten in random order, about 256 KiB \
                                to a transaction, after all were once"
                );
            }
            Workload::OpenClean => "open and first read after the store was loaded and closed",
            Workload::OpenAfterKill => {
                "open and first read after SIGKILL of a process that loaded the store durably"
            }
        };
        text.to_owned()
    }

    pub(crate) fn begin(self) -> Begin {
        match self {
            Workload::Commits
            | Workload::CommitsAsync
            | Workload::Fill(..)
            | Workload::Overwrite
            | Workload::Queue
            | Workload::LargeFill(_)
            | Workload::LargeOverwrite(_)
            | Workload::OpenAfterKill => Begin::Empty,
            Workload::GetView => Begin::Hot,
            Workload::Get(state)
            | Workload::Absent(state)
            | Workload::Scan(state)
            | Workload::ScanAll(state) => match state {
                State::Hot => Begin::Hot,
                State::Loaded => Begin::Closed,
                State::Paged | State::Cold => Begin::Cold,
            },
            Workload::Ycsb(_) | Workload::ReadModifyWrite | Workload::Mixed => Begin::HotCopy,
            Workload::OpenClean => Begin::Closed,
        }
    }

    /// Returns the length of a value, in bytes.
    pub(crate) fn value_bytes(self) -> usize {
        match self {
            Workload::LargeFill(kib) | Workload::LargeOverwrite(kib) => (kib as usize) << 10,
            _ => VALUE_BYTES,
        }
    }

    /// Returns the number of records, if the user requested `records`.
    pub(crate) fn records(self, records: u64) -> u64 {
        match self {
            Workload::LargeFill(kib) | Workload::LargeOverwrite(kib) => {
                (records * LARGE_BYTES_PER_RECORD / (kib << 10)).max(16)
            }
            _ => records,
        }
    }

    /// Returns the rows of one transaction of a fill or an overwrite.
    pub(crate) fn batch(self) -> u64 {
        match self {
            Workload::Fill(_, batch) => batch,
            Workload::LargeFill(kib) | Workload::LargeOverwrite(kib) => (256 / kib).max(1),
            _ => OVERWRITE_BATCH,
        }
    }

    fn scans(self) -> bool {
        matches!(self, Workload::Scan(_) | Workload::ScanAll(_) | Workload::Ycsb(Mix::Scans))
    }

    /// Returns true if a store with this role is meaningful in this workload.
    pub(crate) fn suits(self, role: Role, all_cells: bool) -> bool {
        let group = self.group();
        let needs_transactions =
            matches!(self, Workload::ReadModifyWrite | Workload::Ycsb(Mix::ReadModifyWrite));
        match role {
            Role::Ours | Role::Variant | Role::Peer => true,
            Role::PlainPeer => !needs_transactions,
            // Without writes, or if all are synced, this setting makes no difference.
            Role::UnsafePeer => {
                !matches!(group, "commit" | "hot" | "loaded" | "paged" | "cold" | "open")
            }
            Role::LogLimit => group == "commit",
            Role::MemoryLimit => match group {
                "open" | "loaded" | "paged" | "cold" => false,
                "fill" | "hot" | "transaction" => all_cells || !self.scans(),
                _ => all_cells,
            },
        }
    }
}

impl Cell {
    /// Returns all cells in the order they run.
    pub(crate) fn all() -> Vec<Cell> {
        use Order::{Ascending, Random};
        use State::{Cold, Hot, Loaded, Paged};
        let mut widths: Vec<(Workload, &[usize])> =
            vec![(Workload::Commits, &[1, 8, 64]), (Workload::CommitsAsync, &[64])];
        for order in [Ascending, Random] {
            widths.extend([1, 100, 1000].map(|batch| (Workload::Fill(order, batch), &[1][..])));
        }
        widths.extend([
            (Workload::Overwrite, &[1][..]),
            (Workload::Get(Hot), &[1, 2]),
            (Workload::GetView, &[1]),
            (Workload::Absent(Hot), &[1, 2]),
            (Workload::Scan(Hot), &[1]),
            (Workload::ScanAll(Hot), &[1]),
            (Workload::Get(Loaded), &[1, 2]),
            (Workload::Scan(Loaded), &[1]),
            (Workload::ScanAll(Loaded), &[1]),
            (Workload::Get(Paged), &[1, 2]),
            (Workload::Scan(Paged), &[1]),
            (Workload::Get(Cold), &[1, 2]),
            (Workload::Absent(Cold), &[1]),
            (Workload::Scan(Cold), &[1]),
            (Workload::ScanAll(Cold), &[1]),
        ]);
        widths.extend(Mix::ALL.map(|mix| (Workload::Ycsb(mix), &[1, 2][..])));
        widths.extend([
            (Workload::ReadModifyWrite, &[1, 2, 8][..]),
            (Workload::Mixed, &[1, 2]),
            (Workload::Queue, &[1]),
            (Workload::LargeFill(1), &[1]),
            (Workload::LargeFill(16), &[1]),
            (Workload::LargeOverwrite(16), &[1]),
            (Workload::LargeFill(256), &[1]),
            (Workload::LargeOverwrite(256), &[1]),
            (Workload::OpenClean, &[1]),
            (Workload::OpenAfterKill, &[1]),
        ]);
        let cells = widths.into_iter().flat_map(|(workload, widths)| {
            widths.iter().map(move |&width| Cell { workload, width })
        });
        cells.collect()
    }

    pub(crate) fn name(self) -> String {
        format!("{}/{}", self.workload.name(), self.width)
    }

    /// Returns true if the user's name for cells matches this one: a group, a workload or a cell.
    pub(crate) fn is_called(self, word: &str) -> bool {
        word == self.workload.group() || word == self.workload.name() || word == self.name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_tell_cells_apart() {
        let mut names: Vec<_> = Cell::all().into_iter().map(Cell::name).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }

    #[test]
    fn a_word_means_a_group_a_workload_or_a_cell() {
        let called =
            |word: &str| Cell::all().into_iter().filter(|cell| cell.is_called(word)).count();
        assert_eq!([called("fill"), called("fill-seq-100"), called("get/2")], [6, 1, 1]);
        assert_eq!([called("get"), called("get-cold"), called("fi")], [2, 2, 0]);
    }
}

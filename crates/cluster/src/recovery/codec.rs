//! A survey as bytes, for the node that makes a plan, and a plan as a text file.
//!
//! ```text
//!   holm recovery plan 1            2 if it replaces lost keys: older programs refuse that
//!   # what the plan says, for people
//!   data 0011223344556677…          the plan, in lines of 48 bytes
//!   crc32c 1a2b3c4d                 of everything before this line
//!
//!   plan     | database: 16 | made | lost: count | node | address | …
//!            | survivors: count | survey | … | in a plan 2: the byte 1
//!   survey   | node | accepted | refuses: count | node | … | time | copies: count | copy | …
//!            | gone: count | group | replica | … | names: count | keyspace | name | …
//!            | keyspaces: count | keyspace | …
//!   copy     | group | replica | flags: 1 has data, 2 is led, 4 is damaged, 8 is undone | keys
//!            | keys left | epoch | term | last: term, index | complete until | unfinished
//!            | with data: raft's configuration
//!   reshapings, beside a survey: | group | other group | timestamp | keys | epoch | …
//!   keys     | start | 0, or 1 and the end |          numbers: varints; texts: length, bytes
//! ```
//!
//! Refused nodes behind a node 0 are given up for good. Any bytes decode to a value or an error.

use std::collections::BTreeMap;
use std::fmt::Write;

use base::codec::{Reader, Truncated, put_bytes, put_varint};
use base::{KeyRange, Timestamp, checksum};
use bytes::Bytes;
use raft::{Config, LogIndex, Position, ReplicaId, Term};

use super::{Copy, Plan, Reshaping, Survey};

/// The first line of a plan, and of one that replaces lost keys.
const FIRST_LINES: [&str; 2] = ["holm recovery plan 1", "holm recovery plan 2"];

const NO_NODE: ReplicaId = ReplicaId(0);

const REPLACES_LOST: u8 = 1;

/// Bytes in a line of the file.
const LINE_BYTES: usize = 48;

const HAS_DATA: u8 = 1;
const IS_LED: u8 = 2;
const IS_DAMAGED: u8 = 4;
const IS_UNDONE: u8 = 8;

impl Survey {
    /// Encodes the survey for another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Encodes the splits and merges of its copies. They are sent beside it, because older
    /// programs take no longer survey.
    pub fn encode_reshapings(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (group, copy) in &self.copies {
            let Some(Reshaping { other, ts, keys, epoch }) = &copy.reshaping else { continue };
            [*group, *other, ts.raw()].into_iter().for_each(|it| put_varint(&mut out, it));
            put_range(&mut out, keys);
            put_varint(&mut out, *epoch);
        }
        out
    }

    /// Decodes the survey of another node, and the splits and merges beside it.
    ///
    /// # Errors
    /// If the bytes are no survey.
    pub fn decode(bytes: &[u8], reshapings: &[u8]) -> Result<Survey, String> {
        let mut reader = Reader::new(bytes);
        let mut survey = Survey::take(&mut reader)?;
        if !reader.is_empty() {
            return Err("bytes follow the survey".into());
        }
        let reader = &mut Reader::new(reshapings);
        while !reader.is_empty() {
            let copy = survey.copies.get_mut(&number(reader)?).ok_or("a copy is missing")?;
            let (other, ts) = (number(reader)?, Timestamp::from_raw(number(reader)?));
            let (keys, epoch) = (range(reader)?, number(reader)?);
            copy.reshaping = Some(Reshaping { other, ts, keys, epoch });
        }
        Ok(survey)
    }

    fn put(&self, out: &mut Vec<u8>) {
        let between = &[NO_NODE][..usize::from(!self.for_good.is_empty())];
        let refuses = [&self.refuses, between, &self.for_good].concat();
        for number in [self.node.0, self.accepted, refuses.len() as u64] {
            put_varint(out, number);
        }
        refuses.iter().for_each(|node| put_varint(out, node.0));
        put_varint(out, self.time.raw());
        put_varint(out, self.copies.len() as u64);
        for (group, copy) in &self.copies {
            put_varint(out, *group);
            copy.put(out);
        }
        put_varint(out, self.gone.len() as u64);
        for (group, replica) in &self.gone {
            put_varint(out, *group);
            put_varint(out, replica.0);
        }
        put_varint(out, self.names.len() as u64);
        for (keyspace, name) in &self.names {
            put_varint(out, u64::from(*keyspace));
            put_bytes(out, name.as_bytes());
        }
        put_varint(out, self.keyspaces.len() as u64);
        self.keyspaces.iter().for_each(|keyspace| put_varint(out, u64::from(*keyspace)));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Survey, String> {
        let node = ReplicaId(number(reader)?);
        let (accepted, count) = (number(reader)?, number(reader)?);
        let refuses = (0..count).map(|_| number(reader).map(ReplicaId));
        let listed = refuses.collect::<Result<Vec<_>, _>>()?;
        let mut lists = listed.splitn(2, |node| *node == NO_NODE).map(<[_]>::to_vec);
        let [refuses, for_good] = [lists.next(), lists.next()].map(Option::unwrap_or_default);
        let time = Timestamp::from_raw(number(reader)?);
        let (mut copies, mut gone, mut names) = <(BTreeMap<_, _>, BTreeMap<_, _>, _)>::default();
        for _ in 0..number(reader)? {
            copies.insert(number(reader)?, Copy::take(reader)?);
        }
        for _ in 0..number(reader)? {
            gone.insert(number(reader)?, ReplicaId(number(reader)?));
        }
        for _ in 0..number(reader)? {
            BTreeMap::insert(&mut names, keyspace(reader)?, text(reader)?);
        }
        let count = number(reader)?;
        let keyspaces = (0..count).map(|_| keyspace(reader)).collect::<Result<_, _>>()?;
        Ok(Survey { node, accepted, refuses, for_good, time, copies, gone, names, keyspaces })
    }
}

impl Copy {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.replica.0);
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(self.has_data, HAS_DATA) | flag(self.is_led, IS_LED);
        out.push(flags | flag(self.is_damaged, IS_DAMAGED) | flag(self.is_undone, IS_UNDONE));
        put_range(out, &self.keys);
        put_range(out, &self.keys_left);
        for number in [
            self.epoch,
            self.term.0,
            self.last.term.0,
            self.last.index.0,
            self.complete_until.raw(),
            self.unfinished,
        ] {
            put_varint(out, number);
        }
        if self.has_data {
            let mut config = Vec::new();
            raft::codec::encode_config(&self.config, &mut config);
            put_bytes(out, &config);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Copy, String> {
        let replica = ReplicaId(number(reader)?);
        let flags = reader.u8().map_err(cut)?;
        let (keys, keys_left) = (range(reader)?, range(reader)?);
        let (epoch, term) = (number(reader)?, Term(number(reader)?));
        let last = Position { term: Term(number(reader)?), index: LogIndex(number(reader)?) };
        let complete_until = Timestamp::from_raw(number(reader)?);
        let unfinished = number(reader)?;
        let (has_data, is_led) = (flags & HAS_DATA != 0, flags & IS_LED != 0);
        let mut config = Config::default();
        if has_data {
            let bytes = reader.bytes().map_err(cut)?;
            config = raft::codec::decode_config(bytes).map_err(|error| error.to_string())?;
        }
        Ok(Copy {
            replica,
            has_data,
            is_led,
            is_damaged: flags & IS_DAMAGED != 0,
            keys,
            keys_left,
            epoch,
            term,
            last,
            config,
            complete_until,
            unfinished,
            reshaping: None,
            is_undone: flags & IS_UNDONE != 0,
        })
    }
}

impl Plan {
    fn encode(&self) -> Vec<u8> {
        let mut out = self.database.to_vec();
        put_varint(&mut out, self.made_ms);
        put_varint(&mut out, self.lost.len() as u64);
        for (node, address) in &self.lost {
            put_varint(&mut out, node.0);
            put_bytes(&mut out, address.as_bytes());
        }
        put_varint(&mut out, self.survivors.len() as u64);
        self.survivors.iter().for_each(|survey| survey.put(&mut out));
        out.extend(self.replaces_lost.then_some(REPLACES_LOST));
        out
    }

    fn decode(bytes: &[u8]) -> Result<Plan, String> {
        let mut reader = Reader::new(bytes);
        let database = reader.take(16).map_err(cut)?.try_into().map_err(|_| "no database")?;
        let made_ms = number(&mut reader)?;
        let (mut lost, mut survivors) = (BTreeMap::new(), Vec::new());
        for _ in 0..number(&mut reader)? {
            lost.insert(ReplicaId(number(&mut reader)?), text(&mut reader)?);
        }
        for _ in 0..number(&mut reader)? {
            survivors.push(Survey::take(&mut reader)?);
        }
        let replaces_lost = reader.rest() == [REPLACES_LOST];
        Ok(Plan { database, made_ms, lost, survivors, replaces_lost })
    }

    /// Returns the number by which nodes remember the plan. It is never 0.
    pub fn id(&self) -> u64 {
        // An older program drops these flags, and has to come to the same number.
        let mut plan = self.clone();
        let copies = plan.survivors.iter_mut().flat_map(|survey| survey.copies.values_mut());
        copies.for_each(|copy| (copy.is_damaged, copy.is_undone) = (false, false));
        let bytes = plan.encode();
        u64::from(checksum::of(&[&bytes])) << 32 | self.made_ms & 0xffff_ffff | 1
    }

    /// Returns the plan as a text file, which says what it does, too.
    pub fn to_text(&self) -> String {
        let mut text = format!("{}\n", FIRST_LINES[usize::from(self.replaces_lost)]);
        // Writing to a string cannot fail.
        for line in self.explain().lines() {
            let _ = writeln!(text, "{}", format!("# {line}").trim_end());
        }
        for bytes in self.encode().chunks(LINE_BYTES) {
            text.push_str("data ");
            bytes.iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
            text.push('\n');
        }
        let sum = checksum::of(&[text.as_bytes()]);
        let _ = writeln!(text, "crc32c {sum:08x}");
        text
    }

    /// Returns true if a text begins as that of a plan does.
    pub fn begins(text: &str) -> bool {
        text.lines().next().is_some_and(|line| FIRST_LINES.contains(&line))
    }

    /// Reads the text of a plan.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Plan, String> {
        if !Plan::begins(text) {
            return Err("this is no plan: `holm cluster recover plan` writes one".into());
        }
        let changed = "the plan was changed, or is cut short: make a new one";
        let (head, last) =
            text.strip_suffix('\n').and_then(|it| it.rsplit_once('\n')).ok_or(changed)?;
        if last != format!("crc32c {:08x}", checksum::of(&[head.as_bytes(), b"\n"])) {
            return Err(changed.into());
        }
        let digits: String = head.lines().filter_map(|line| line.strip_prefix("data ")).collect();
        let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
        Plan::decode(&bytes.ok_or(changed)?)
    }
}

fn cut(_: Truncated) -> String {
    "it is cut short".into()
}

fn number(reader: &mut Reader<'_>) -> Result<u64, String> {
    reader.varint().map_err(cut)
}

fn keyspace(reader: &mut Reader<'_>) -> Result<u32, String> {
    u32::try_from(number(reader)?).map_err(|_| "no keyspace has this number".into())
}

fn text(reader: &mut Reader<'_>) -> Result<String, String> {
    let bytes = reader.bytes().map_err(cut)?;
    String::from_utf8(bytes.to_vec()).map_err(|_| "a name is not text".into())
}

fn put_range(out: &mut Vec<u8>, keys: &KeyRange) {
    put_bytes(out, &keys.start);
    out.push(u8::from(keys.end.is_some()));
    keys.end.iter().for_each(|end| put_bytes(out, end));
}

fn range(reader: &mut Reader<'_>) -> Result<KeyRange, String> {
    let start = Bytes::copy_from_slice(reader.bytes().map_err(cut)?);
    let end = match reader.u8().map_err(cut)? {
        0 => None,
        _ => Some(Bytes::copy_from_slice(reader.bytes().map_err(cut)?)),
    };
    Ok(KeyRange { start, end })
}

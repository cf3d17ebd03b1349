//! One machine: a disk, clocks, and the process that runs on it.

use std::io::ErrorKind;

use env::{CrashMode, Disk, ManualClock, SeededRandom, SimDisk};

use super::clock::{DriftingClock, MS, SECOND, Time};
use super::faults::stream;
use super::network::NODES_MAX;
use super::node::{Node, NodeInput, Ticket};

/// Initial time of wall clocks, in milliseconds since 1970.
const WALL_MS_START: u64 = 1_700_000_000_000;

/// Time of a sync, in microseconds: a disk with a protected cache, a good one, a slow one.
const SYNCS_MICROS: [u64; 3] = [80, 400, 4_000];

pub(crate) struct Machine<N> {
    pub(crate) node: Option<N>,
    /// Number of the process: events for an earlier process are dropped.
    pub(crate) life: u32,
    pub(crate) disk: SimDisk,
    pub(crate) wall: ManualClock,
    pub(crate) wall_offset_ms: i64,
    /// The wall clock stands at zero, so that timestamps only count.
    pub(crate) has_no_wall: bool,
    pub(crate) clock: DriftingClock,
    /// Time of the next tick in the queue.
    pub(crate) tick_at: Time,
    pub(crate) paused_until: Time,
    /// When it last received a message from each node, and how many times in a row it was found
    /// leading without a quorum.
    pub(crate) heard: [Time; NODES_MAX],
    pub(crate) lonely: u32,
    /// The process of each node that it heard at the last look; none of one that was silent.
    pub(crate) met: [Option<u32>; NODES_MAX],
    /// Whether the disk is working, and the last ticket requested.
    pub(crate) is_disk_busy: bool,
    pub(crate) asked: Option<Ticket>,
    /// A write was made to fail, or the machine to stop at one; it may not have happened yet.
    pub(crate) is_write_bad: bool,
    pub(crate) is_stop_armed: bool,
    pub(crate) is_full: bool,
    pub(crate) is_rotten: bool,
    /// [`Node::log_durable`] when the last process ended.
    pub(crate) log_durable: u64,
    /// The node was given up because its disk lost data. Another node replaces it.
    pub(crate) is_dead: bool,
    pub(crate) random: SeededRandom,
    sync_micros: u64,
}

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// Only the process ends: the operating system keeps its writes.
    Kill,
    /// The machine fails: each unsynced write is lost, torn, or complete.
    Power,
}

impl<N: Node> Machine<N> {
    pub(crate) fn new(seed: u64, index: usize, now: Time, rate: u64) -> Machine<N> {
        let mut random = stream(seed, 1000 + index as u64);
        let shows = Time(random.below(1000 * SECOND));
        let sync_micros = SYNCS_MICROS[random.below(3) as usize];
        Machine {
            node: None,
            life: 0,
            disk: SimDisk::new(),
            wall: ManualClock::new(WALL_MS_START),
            wall_offset_ms: 0,
            has_no_wall: false,
            clock: DriftingClock::new(now, shows, rate),
            tick_at: Time(u64::MAX),
            paused_until: Time(0),
            heard: [Time(0); NODES_MAX],
            lonely: 0,
            met: [None; NODES_MAX],
            is_disk_busy: false,
            asked: None,
            is_write_bad: false,
            is_stop_armed: false,
            is_full: false,
            is_rotten: false,
            log_durable: 0,
            is_dead: false,
            random,
            sync_micros,
        }
    }

    /// Sets the approximate time of later writes.
    pub(crate) fn set_sync_time(&mut self, micros: u64) {
        self.sync_micros = micros.max(1);
    }

    /// Returns the time of the next write, on a disk with the given slowness.
    pub(crate) fn draw_sync(&mut self, slowness: u64) -> u64 {
        let usual = self.sync_micros / 2 + self.random.below(self.sync_micros);
        let stalls = slowness > 0 && self.random.chance(1 + slowness / 20);
        if stalls { usual + self.random.below(800 * MS) } else { usual + usual * slowness / 100 }
    }

    /// Sets the wall clock to the true time plus its error.
    pub(crate) fn set_wall(&self, now: Time) {
        if self.has_no_wall {
            return self.wall.set(0);
        }
        let ms = WALL_MS_START + now.0 / MS;
        self.wall.set(ms.saturating_add_signed(self.wall_offset_ms));
    }

    /// Ends the process. Its pending writes may be completed, in part or whole.
    pub(crate) fn end(&mut self, end: End, now: Time) {
        let Some(mut node) = self.node.take() else { return };
        self.life += 1;
        // An armed stop happens now, because it would be lost otherwise.
        let end = if self.is_stop_armed { End::Power } else { end };
        let local = self.clock.shows(now);
        let draw = self.random.below(4);
        if let Some(ticket) = self.asked.filter(|_| draw > 0 && !self.disk.is_stopped()) {
            if end == End::Power && draw > 1 {
                self.disk.stop_at(self.disk.operations() + self.random.below(3));
            }
            node.step_in(0, local, NodeInput::DiskWork(ticket), &mut Vec::new());
        }
        self.log_durable = node.log_durable();
        drop(node);
        if end == End::Power || self.disk.is_stopped() {
            let mode = self.any_crash();
            self.lose_power(now, mode);
        }
        self.forget_process();
    }

    fn any_crash(&mut self) -> CrashMode {
        match self.random.below(4) {
            0 => CrashMode::LoseUnsynced,
            1 => CrashMode::KeepUnsynced,
            _ => CrashMode::Torn(self.random.next_u64()),
        }
    }

    /// Ends the process, and applies a crash to the disk.
    pub(crate) fn crash(&mut self, now: Time, mode: Option<CrashMode>) {
        self.log_durable = self.node.take().map_or(self.log_durable, |node| node.log_durable());
        self.life += 1;
        let mode = mode.unwrap_or_else(|| self.any_crash());
        self.lose_power(now, mode);
        self.forget_process();
    }

    fn lose_power(&mut self, now: Time, mode: CrashMode) {
        self.disk = self.disk.crash(mode);
        // The monotonic clock of a restarted machine begins anew.
        let local = self.clock.shows(now);
        let shows = Time(self.random.below(1000 * SECOND));
        let rate = self.clock.shows(now.after(SECOND)).since(local);
        self.clock = DriftingClock::new(now, shows, rate);
        self.is_write_bad = false;
    }

    fn forget_process(&mut self) {
        self.is_stop_armed = false;
        self.tick_at = Time(u64::MAX);
        self.paused_until = Time(0);
        self.is_disk_busy = false;
        self.asked = None;
    }

    /// Makes one of the next writes fail permanently.
    pub(crate) fn arm_bad_write(&mut self, within: u64) {
        self.is_write_bad = true;
        let kind = ErrorKind::Other;
        self.disk.fail_at(self.disk.operations() + within, kind);
    }

    /// Makes the power fail at one of the next operations of the disk.
    pub(crate) fn arm_stop(&mut self, within: u64) {
        self.is_stop_armed = true;
        self.disk.stop_at(self.disk.operations() + within);
    }

    pub(crate) fn fill_disk(&mut self, free_bytes: u64, copies_on_write: bool) {
        self.is_full = true;
        self.disk.set_copy_on_write(copies_on_write);
        self.disk.set_capacity_bytes(self.disk.allocated_bytes() + free_bytes);
    }

    pub(crate) fn free_disk(&mut self) {
        self.is_full = false;
        self.disk.set_capacity_bytes(u64::MAX);
    }

    /// Flips some bits on the disk. Returns how many.
    pub(crate) fn rot(&mut self) -> u64 {
        let files: Vec<_> = self.disk.files().into_iter().filter(|(_, len)| *len > 0).collect();
        if files.is_empty() {
            return 0;
        }
        self.is_rotten = true;
        let bits = 1 + self.random.below(3);
        for _ in 0..bits {
            let (path, len) = &files[self.random.below(files.len() as u64) as usize];
            let (offset, bit) = (self.random.below(*len), self.random.below(8) as u8);
            self.disk.flip_bit(path, offset, bit).expect("the file has that byte");
        }
        bits
    }

    /// Returns true if an error of the process may be caused by an injected disk fault.
    pub(crate) fn may_fail(&self) -> bool {
        self.is_write_bad || self.is_full
    }

    pub(crate) fn shared_disk(&self) -> std::sync::Arc<dyn Disk> {
        std::sync::Arc::new(self.disk.clone())
    }
}

//! What the disk refuses, delays or has spoiled, and the node goes on with.

use cluster::Output;
use placement::Complaint;
use raft::Ticks;

use super::Driver;
use super::complaints::Complaints;
use super::disk_pace::DiskPace;

/// Least time between two lines of the log about troubles, most of which repeat.
const LOG_EVERY_TICKS: u64 = 10_000;

/// Interval at which a node with a damaged file asks to be taken out.
const REPORT_EVERY_TICKS: u64 = 2000;

/// What is said of a disk that hangs.
const HANGS: &str = "a write of the log has not ended for seconds: check the disk";

#[derive(Default)]
pub(super) struct Troubles {
    complaints: Complaints,
    log_after: Ticks,
    left_out: u64,
    /// The first damage that a read has met, and when it is reported again.
    damage: Option<(String, Ticks)>,
    /// Why a file could not be checked, as long as that lasts.
    pub(super) doubt: Option<String>,
    /// Why the last flush has failed, if it has.
    pub(super) unflushed: Option<String>,
    pub(super) pace: DiskPace,
    /// The milliseconds of a write, if the disks of most other nodes are much quicker.
    slow_ms: Option<u64>,
}

impl Troubles {
    /// Logs a trouble, unless one was logged just now.
    pub(super) fn log(&mut self, what: &str, now: Ticks) {
        let what = storage::without_advice(what);
        if what != Output::DROPPED {
            self.complaints.add_retried(what, now);
        }
        if now < self.log_after {
            self.left_out += 1;
            return;
        }
        self.log_after = now.after(LOG_EVERY_TICKS);
        let left_out = std::mem::take(&mut self.left_out);
        tracing::warn!(event = "disk_trouble", what, left_out, "it is tried again");
    }

    /// Records a failure that was logged elsewhere. If it repeats, all nodes are told.
    pub(super) fn add_retried(&mut self, what: &str, now: Ticks) {
        self.complaints.add_retried(what, now);
    }

    /// Has other nodes lead for a while.
    pub(super) fn add_unfit(&mut self, what: String, now: Ticks) {
        if self.complaints.add_unfit(what.clone(), now) {
            tracing::warn!(event = "unfit", what, "other nodes lead for a while, if they can");
        }
    }

    /// Returns true if a file is damaged, or counts as that until a check succeeds.
    pub(super) fn may_lack_rows(&self) -> bool {
        self.damage.is_some() || self.doubt.is_some()
    }

    pub(super) fn add_damage(&mut self, what: String, now: Ticks) {
        if self.damage.is_none() {
            let what = storage::without_advice(&what).to_string();
            tracing::error!(
                event = "file_damaged",
                what,
                "the node gets its data anew once all others are there"
            );
            self.damage = Some((what, now));
        }
    }
}

impl Driver {
    /// Returns what is wrong with the disk, if something is.
    pub(super) fn disk_problem(&self) -> Option<String> {
        let damage = self.troubles.damage.as_ref().map(|(what, _)| what);
        let heals = |what: &String| {
            format!("{what}; this node gets its data anew by itself: see `holm cluster`")
        };
        // Not if all disks are so slow: no node would be ready.
        let is_stalled = self.troubles.slow_ms.is_some() && self.troubles.pace.hangs;
        let other = self.troubles.doubt.as_deref().or(self.unflushed());
        damage.map(heals).or(other.or(is_stalled.then_some(HANGS)).map(String::from))
    }

    fn unflushed(&self) -> Option<&str> {
        // The replicas' own thread may have written the tables since.
        self.troubles.unflushed.as_deref().filter(|_| self.node.wants_flush())
    }

    /// Returns what the others are told, beside that the disk is full, slow or damaged.
    fn complaint(&self, now: Ticks) -> Option<Complaint> {
        let Troubles { complaints, pace, slow_ms, doubt, .. } = &self.troubles;
        if let Some(what) = doubt {
            return Some(Complaint { what: what.clone(), is_unfit: true });
        }
        let hangs = (pace.hangs && slow_ms.is_none()).then_some(HANGS);
        let what = self.unflushed().or(hangs).or(complaints.stuck(now));
        let what = what.filter(|_| !self.node.engine().is_short_of_space());
        complaints.unfit(now).or(what.map(|what| Complaint { what: what.into(), is_unfit: false }))
    }

    /// Tells the others how long the disk takes, and logs when it has become the slow one.
    pub(super) fn look_at_disk(&mut self, now: Ticks) {
        let write_ms = self.troubles.pace.look(self.node.engine().is_overfull(), now);
        let mut placement = self.shared.placement();
        placement.set_write_ms(write_ms);
        placement.set_complaint(self.complaint(now));
        let slow_ms = placement.slow_disk_ms(self.shared.node);
        if std::mem::replace(&mut self.troubles.slow_ms, slow_ms).is_none() && slow_ms.is_some() {
            tracing::warn!(event = "disk_slow", write_ms, "other nodes lead until it is quicker");
        }
    }

    /// Reports damage, if there is any and it is time.
    pub(super) fn report_damage(&mut self, now: Ticks) {
        if let Some((what, due)) = &mut self.troubles.damage
            && *due <= now
        {
            *due = now.after(REPORT_EVERY_TICKS);
            let is_damaged = self.node.engine().has_damage();
            self.shared.placement().set_damaged(is_damaged);
            if is_damaged {
                return self.node.report_damage(now, what, &mut self.out);
            }
            tracing::info!(event = "damage_gone", "the damaged files are no longer needed");
            self.troubles.damage = None;
        }
    }
}

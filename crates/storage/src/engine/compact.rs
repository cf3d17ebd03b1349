//! A compaction, from the choice to the new view.
//!
//! ```text
//!   pick ─► begin ─► run: reads and writes tables, no lock held ─► names synced
//!     under `compacting`                                               │
//!                       end ◄─ new view ◄─ manifest ◄──────────────────┘
//! ```
//!
//! Several compactions can run at once, because the picker chooses disjoint ones. A crash before
//! the manifest is switched leaves files that the next opening removes. The cache of hot rows stays
//! valid: a compaction keeps the newest version of each key, or removes it if it is a tombstone
//! that every reader sees.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use base::{KeyRange, KeyspaceId, Timestamp};

use super::Engine;
use super::by_hand::Settled;
use super::merge_pauses::Attempt;
use crate::compaction::{
    self, Choice, END_OF_TIME_MS, Failed, InProgress, Plan, Progress, READERS_PERCENT, Reason,
    Scope, Shape, Sweeps,
};
use crate::directory::{FileId, FileKind};
use crate::manifest::{Edit, TableMeta};
use crate::sync::{Ordering, lock, wait};
use crate::version::{LEVELS, LiveTable, Opened, Style, TreeId};
use crate::{Error, Result};

/// How many times its own bytes the compaction of a table usually reads.
const BENEATH: u64 = 2;

/// How long compactions leave a damaged table out, in milliseconds. The most urgent one would fail
/// again and again otherwise, and no other would run.
const DAMAGE_PAUSE_MS: u64 = 10 * 60 * 1000;

/// Least time between two rounds of rewrites on a full disk, in milliseconds. A watermark that
/// keeps moving would have the same tables rewritten without a pause.
const ROUND_PAUSE_MS: u64 = 10_000;

/// The running compactions.
#[derive(Default)]
pub(super) struct Compactions {
    in_progress: InProgress,
    /// The ranges that a snapshot is replacing: compactions with keys in them have to stop.
    held: Vec<KeyRange>,
    sweeps: Sweeps,
    /// A merge has found no space, and not all sweeps were done since.
    lacks_space: bool,
    /// The last sweep has found none, so a merge has the next turn.
    has_sweep_failed: bool,
    /// When damage was last met, in milliseconds of the wall clock.
    damage_ms: u64,
    /// A thread is in [`Engine::measure_hidden`].
    is_measuring: bool,
    /// When that has failed, if it did the last time.
    unmeasured_ms: Option<u64>,
    unsettled: Round,
}

/// The last round of rewrites of tables that reach above the watermark, on a full disk.
#[derive(Default)]
struct Round {
    watermark: Timestamp,
    began_ms: u64,
    /// Tables from this number on were written since.
    next_file: u64,
}

impl Compactions {
    /// Returns the running compactions.
    pub(super) fn busy(&self) -> &InProgress {
        &self.in_progress
    }

    /// Returns false if a measurement is under way, or one has failed a short while ago.
    fn begin_measuring(&mut self, now_ms: u64) -> bool {
        self.unmeasured_ms.is_none_or(|failed_ms| now_ms.abs_diff(failed_ms) >= DAMAGE_PAUSE_MS)
            && !std::mem::replace(&mut self.is_measuring, true)
    }

    fn end_measuring(&mut self, failed_ms: Option<u64>) {
        (self.is_measuring, self.unmeasured_ms) = (false, failed_ms);
    }
}

/// The result of [`Engine::compact_next`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compacted {
    /// There was nothing to do.
    Nothing,
    /// Tables were merged, moved or dropped.
    Something,
    /// It was stopped before its end; nothing has changed.
    Stopped,
}

/// Returns an edit that also gives up the past before a watermark, after a restart as well.
fn giving_up(watermark: Timestamp, edit: Edit) -> Edit {
    Edit { gc_watermark: Some(watermark), last_ts: Some(watermark), ..edit }
}

/// Guard: while this lives no compaction begins, and none runs in some ranges.
pub(super) struct HeldCompactions<'e>(&'e Engine);

impl Drop for HeldCompactions<'_> {
    fn drop(&mut self) {
        self.0.holds_compactions.store(false, Ordering::Release);
    }
}

impl Engine {
    /// Runs the most urgent compaction, if there is one. `now_ms` is the wall clock time. `pace` is
    /// called with the progress every few hundred kilobytes; it may block, and can stop the
    /// compaction.
    ///
    /// # Errors
    /// `Damaged` if a table is corrupt, which later calls leave out for a while; `DiskFull`, the
    /// system's errors: nothing has changed.
    pub fn compact_next(
        &self,
        now_ms: u64,
        pace: impl FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Compacted> {
        self.compact(now_ms, None, pace)
    }

    /// Returns the next choice, and the tables that would have to be measured for another one.
    pub(super) fn pick(
        &self,
        by_hand: Option<Settled>,
        shape: &Shape,
        busy: &InProgress,
        watermark: Timestamp,
        now_ms: u64,
    ) -> (Choice, Vec<u64>) {
        let options = self.tables.grown(&self.compaction);
        let options = &if self.is_at_rest() { options.while_idle() } else { options };
        let only = by_hand.filter(|settled| settled.is_exclusive);
        let scope = Scope {
            is_full: self.reserve.wants_space(),
            settled_below: only.map(|settled| settled.next_file),
            unsettled_below: by_hand.map_or(0, |settled| settled.next_file),
        };
        let watermark = only.map_or(watermark, |settled| settled.watermark);
        match compaction::pick_within(scope, shape, options, busy, watermark, now_ms) {
            Choice::Nothing => {
                (Choice::Nothing, compaction::unmeasured(shape, options, busy, watermark, now_ms))
            }
            choice => (choice, Vec::new()),
        }
    }

    /// Returns the next sweep, or `Nothing` while it waits; `None` if it is the turn of a merge.
    fn pick_sweep(
        &self,
        compactions: &mut Compactions,
        shape: &Shape,
        watermark: Timestamp,
    ) -> Option<Choice> {
        let Compactions { in_progress: busy, sweeps, lacks_space, .. } = compactions;
        // The reserve may be back as soon as the merge has removed its files.
        let is_due = self.is_short_of_space() || (*lacks_space && self.reserve.is_used());
        if is_due && !std::mem::take(&mut compactions.has_sweep_failed) {
            if !busy.is_empty() {
                // There may be room for one only.
                return Some(Choice::Nothing);
            }
            let (options, next_file) =
                (self.tables.grown(&self.compaction), self.tables.next_number());
            if let Some(plan) = sweeps.next(shape, &options, busy, watermark, next_file) {
                return Some(Choice::Merge(plan));
            }
        }
        *lacks_space = false;
        self.swept_until.store(watermark.raw(), Ordering::Relaxed);
        None
    }

    /// Returns the next rewrite of that round, or of a new one, while the disk is full.
    fn pick_unsettled(
        &self,
        compactions: &mut Compactions,
        shape: &Shape,
        watermark: Timestamp,
        now_ms: u64,
    ) -> Option<Choice> {
        let Compactions { in_progress: busy, unsettled: round, .. } = compactions;
        if !self.is_short_of_space() {
            return None;
        }
        if watermark > round.watermark && now_ms.abs_diff(round.began_ms) >= ROUND_PAUSE_MS {
            *round = Round { watermark, began_ms: now_ms, next_file: self.tables.next_number() };
        }
        let options = self.tables.grown(&self.compaction);
        compaction::pick_unsettled(round.next_file, shape, &options, busy, watermark)
    }

    pub(super) fn compact(
        &self,
        now_ms: u64,
        by_hand: Option<Settled>,
        mut pace: impl FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Compacted> {
        if self.is_read_only {
            return Ok(Compacted::Nothing);
        }
        let watermark = self.pins.watermark();
        let is_held = || self.holds_compactions.load(Ordering::Acquire);
        let (version, choice) = loop {
            let mut compactions = lock(&self.compacting);
            if is_held() {
                return Ok(Compacted::Stopped);
            }
            let version = self.version();
            let shape = Shape::from(&*version);
            // So a compaction by hand, at the end of time, always meets the damage.
            if now_ms.abs_diff(compactions.damage_ms) >= DAMAGE_PAUSE_MS {
                compactions.in_progress.forget_damage();
            }
            compactions.sweeps.look_at(watermark, now_ms);
            let (choice, unmeasured) = match self.pick_sweep(&mut compactions, &shape, watermark) {
                Some(sweep) => (sweep, Vec::new()),
                None => self.pick(by_hand, &shape, &compactions.in_progress, watermark, now_ms),
            };
            let choice = match choice {
                Choice::Nothing if compactions.in_progress.is_empty() => self
                    .pick_unsettled(&mut compactions, &shape, watermark, now_ms)
                    .unwrap_or(Choice::Nothing),
                choice => choice,
            };
            if let Some(plan) = choice.plan() {
                compactions.in_progress.begin(plan);
                break (version, choice);
            }
            if unmeasured.is_empty() || !compactions.begin_measuring(now_ms) {
                break (version, choice);
            }
            drop((compactions, version));
            let mut pace = |done| if is_held() { ControlFlow::Break(()) } else { pace(done) };
            let measured = self.measure_hidden(&unmeasured, &mut pace);
            lock(&self.compacting).end_measuring(measured.is_err().then_some(now_ms));
            if measured?.is_break() {
                return Ok(Compacted::Stopped);
            }
        };
        let Some(plan) = choice.plan() else {
            // A long read may have ended since the last change, so that old files are no longer in
            // use.
            self.tables.remove_obsolete();
            return Ok(Compacted::Nothing);
        };
        let mut pace = |progress| {
            self.give_way(plan)?;
            pace(progress)
        };
        let done = match &choice {
            Choice::Move(plan) => self.name_compacted(plan, plan.edit(true)),
            Choice::Drop(plan) => self.name_compacted(plan, giving_up(watermark, plan.edit(false))),
            _ if plan.reason == Reason::Sweep => {
                self.with_all_space(|| self.merge(plan, &version, watermark, &mut pace))
            }
            _ => {
                let mut run =
                    || self.with_reserve(|| self.merge(plan, &version, watermark, &mut pace));
                match by_hand {
                    Some(_) => run(),
                    None => self.unless_paused(Attempt::new(plan, now_ms), run),
                }
            }
        };
        drop(version);
        if let Err(Error::Damaged { path, .. }) = &done
            && now_ms != END_OF_TIME_MS
        {
            self.leave_out(plan, path, now_ms);
        }
        if done.as_ref().is_err_and(Error::is_disk_full) {
            let mut compactions = lock(&self.compacting);
            compactions.lacks_space = true;
            compactions.has_sweep_failed = plan.reason == Reason::Sweep;
        }
        self.end_compaction(plan);
        done
    }

    /// Runs a merge, or fails at once if the same one has failed a short while ago.
    fn unless_paused(
        &self,
        attempt: Attempt,
        merge: impl FnOnce() -> Result<Compacted>,
    ) -> Result<Compacted> {
        let room_bytes = || self.reserve.room_bytes();
        let refusal = lock(&self.merge_pauses).refusal(&attempt, room_bytes);
        match refusal {
            Some(error) => Err(error),
            None => {
                merge().inspect_err(|it| lock(&self.merge_pauses).note(attempt, it, room_bytes()))
            }
        }
    }

    /// Has compactions leave out a damaged table; all of the plan's if a value file is damaged.
    fn leave_out(&self, plan: &Plan, damaged: &Path, now_ms: u64) {
        let mut read = plan.inputs.iter().chain(&plan.above).map(|table| table.number);
        let found = read.find(|number| self.tables.path(FileId::table(*number)) == damaged);
        let mut compactions = lock(&self.compacting);
        compactions.damage_ms = now_ms;
        let inputs = plan.inputs.iter().map(|table| table.number).filter(|_| found.is_none());
        for number in found.into_iter().chain(inputs) {
            compactions.in_progress.add_damage(number);
        }
    }

    /// Registers a compaction that begins, with one table as its input; returns false if the table
    /// is not there any more, or no such compaction can begin now.
    pub(super) fn begin_compaction(&self, plan: &Plan) -> bool {
        let mut compactions = lock(&self.compacting);
        // A table that sinks keeps its number, and newer ones may be above it then.
        let place = |meta: &TableMeta| (meta.number, meta.tree, meta.level, meta.run);
        let is_input = |meta: &TableMeta| plan.inputs.iter().any(|of| place(of) == place(meta));
        let can_begin = !self.holds_compactions.load(Ordering::Acquire)
            && self.view.load().version.tables().any(|table| is_input(&table.meta))
            && compactions.in_progress.allows(plan);
        if can_begin {
            compactions.in_progress.begin(plan);
        }
        can_begin
    }

    /// Does what follows a compaction, whether it was done or has failed.
    pub(super) fn end_compaction(&self, plan: &Plan) {
        lock(&self.compacting).in_progress.end(plan);
        self.compaction_ended.notify_all();
        self.tables.remove_obsolete();
        self.debt_hint.store(self.debt_bytes(), Ordering::Relaxed);
    }

    /// Stops the compactions that may have keys in `ranges`, and prevents new ones until the
    /// returned guard is dropped. The others go on: a node that receives one shard after another
    /// would never end a long one. The caller holds `flushing`, so there is one guard at most.
    pub(super) fn hold_compactions(&self, ranges: &[KeyRange]) -> HeldCompactions<'_> {
        let mut compactions = lock(&self.compacting);
        compactions.held = ranges.to_vec();
        self.holds_compactions.store(true, Ordering::Release);
        while compactions.in_progress.touches(ranges) {
            compactions = wait(&self.compaction_ended, compactions);
        }
        HeldCompactions(self)
    }

    /// Returns whether a running compaction has to stop for [`Engine::hold_compactions`].
    pub(super) fn give_way(&self, plan: &Plan) -> ControlFlow<()> {
        let is_held = self.holds_compactions.load(Ordering::Acquire)
            && compaction::touches(&plan.keys, &lock(&self.compacting).held);
        if is_held { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Gives a keyspace a tree of its own with the compaction style `style`. Must be called before
    /// anything is written to the keyspace, because rows in another tree would no longer be found.
    ///
    /// # Errors
    /// The system's errors, `ReadOnly`: nothing has changed then.
    ///
    /// # Durability
    /// The tree survives a crash once this returns.
    pub fn add_tree(&self, keyspace: KeyspaceId, style: Style) -> Result<()> {
        let tree = TreeId(keyspace.0);
        assert_ne!(tree, TreeId::DEFAULT, "the default tree is shared by keyspaces");
        self.check_writable()?;
        let mut manifest = lock(&self.manifest);
        let edit = Edit { styles: vec![(tree, style)], ..Edit::default() };
        manifest.apply(&edit)?;
        let version = Arc::new(self.view.load().version.apply(&edit, Opened::default()));
        let _install = lock(&self.install);
        let view = self.view.load_full();
        self.view.store(Arc::new(view.with_version(version)));
        Ok(())
    }

    /// Returns the compaction style of the keyspace's own tree, if it has one.
    pub fn tree_style(&self, keyspace: KeyspaceId) -> Option<Style> {
        let view = self.view.load();
        let tree = view.version.tree(TreeId(keyspace.0)).filter(|tree| tree.id != TreeId::DEFAULT);
        tree.map(|tree| tree.style)
    }

    /// Returns true if compactions are running. Further ones may have to wait for their end.
    pub fn is_compacting(&self) -> bool {
        !lock(&self.compacting).in_progress.is_empty()
    }

    /// Returns true if tables have cost readers so much time that a compaction may be worth it.
    pub fn costs_readers(&self) -> bool {
        let is_costly = |table: &Arc<LiveTable>| {
            compaction::is_share(table.reader_cost(), BENEATH * table.meta.bytes, READERS_PERCENT)
        };
        let view = self.view.load();
        let leveled = view.version.trees().iter().filter(|tree| tree.style == Style::Leveled);
        let mut upper = leveled.flat_map(|tree| &tree.levels[..LEVELS - 1]);
        upper.any(|level| level.tables().any(is_costly))
    }

    /// Returns the number of runs in level 0 beyond those at which a compaction is due.
    pub fn excess_runs(&self) -> usize {
        let most = self.compaction.l0_runs_max.max(self.compaction.tiered_runs_max);
        let shape = Shape::from(&*self.view.load().version);
        shape.trees.iter().map(|tree| tree.levels[0].len().saturating_sub(most)).sum()
    }

    /// Returns the compaction debt: the approximate bytes that are due to be compacted.
    pub fn debt_bytes(&self) -> u64 {
        let shape = Shape::from(&*self.view.load().version);
        compaction::debt_bytes(&shape, &self.tables.grown(&self.compaction))
    }

    pub(super) fn merge(
        &self,
        plan: &Plan,
        version: &crate::version::Version,
        watermark: Timestamp,
        pace: impl FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Compacted> {
        let options = self.tables.run_options(watermark);
        let create = |kind| self.tables.create(kind);
        let done = match compaction::run(plan, version, &options, create, pace) {
            Ok(done) => done,
            Err(Failed { error, created }) => {
                self.tables.discard(created);
                return error.map_or(Ok(Compacted::Stopped), Err);
            }
        };
        let counters = &self.counters;
        counters.compaction_read_bytes.fetch_add(done.progress.read_bytes, Ordering::Relaxed);
        counters.compaction_written_bytes.fetch_add(done.progress.written_bytes, Ordering::Relaxed);
        counters.moved_value_bytes.fetch_add(done.moved_value_bytes, Ordering::Relaxed);
        counters.compactions.fetch_add(1, Ordering::Relaxed);
        self.name_compacted(plan, giving_up(watermark, done.edit))
    }

    /// Makes the edit of a compaction durable, then visible to readers.
    fn name_compacted(&self, plan: &Plan, mut edit: Edit) -> Result<Compacted> {
        let kept: Vec<u64> = plan.inputs.iter().map(|table| table.number).collect();
        let is_new = |number: u64| !kept.contains(&number);
        let files = edit.added_files();
        let created: Vec<FileId> =
            files.filter(|file| file.kind == FileKind::Values || is_new(file.number)).collect();
        let opened = self.tables.open_written(&edit, |meta| is_new(meta.number));
        let opened = opened.inspect_err(|_| self.tables.discard(created.iter().copied()))?;
        let mut manifest = lock(&self.manifest);
        // A compaction that began later, with a higher watermark, may have ended already.
        let risen = manifest.state().gc_watermark;
        edit.gc_watermark = edit.gc_watermark.map(|watermark| watermark.max(risen));
        if let Err(error) = manifest.apply(&edit) {
            if manifest.is_certain() {
                self.tables.discard(created);
            }
            return Err(error);
        }
        if created.is_empty() {
            self.counters.moves.fetch_add(1, Ordering::Relaxed);
        }
        self.counters.wrote(edit.added.iter().filter(|meta| is_new(meta.number)));
        let old = self.version();
        let version = Arc::new(old.apply(&edit, opened));
        let after = version.clone();
        self.tables.account(&version);
        {
            let _install = lock(&self.install);
            let view = self.view.load_full();
            self.view.store(Arc::new(view.with_version(version)));
        }
        old.mark_obsolete(&edit, &after);
        Ok(Compacted::Something)
    }
}

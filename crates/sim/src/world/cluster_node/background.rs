//! The work that a server does on other threads: flushes, snapshots and digests. It takes time of
//! the world, and the node goes on meanwhile.

use raft::Ticks;

use super::ClusterNode;
use crate::world::node::NodeOutput;

/// Maximum time to read a chunk, in microseconds, where flushes take time.
const READ_MICROS_MAX: u64 = 2_000;

impl ClusterNode {
    pub(super) fn work_in_background(&mut self, now: Ticks, out: &mut Vec<(usize, NodeOutput)>) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.node.background(now, &mut outputs);
        self.outputs = outputs;
        self.settle(now, out);
    }

    /// Starts the next flush, or completes the current one when its time is over.
    pub(super) fn flush_beside(&mut self, now: Ticks) {
        let takes = self.random.below(self.flush_micros);
        let Some((due, flush)) = self.flushing.take() else {
            self.flushing = self.node.begin_flush().map(|flush| (now.after(takes), flush));
            return;
        };
        if due > now {
            self.flushing = Some((due, flush));
            return;
        }
        let mut outputs = std::mem::take(&mut self.outputs);
        self.node.end_flush(now, flush.run(), &mut outputs);
        self.outputs = outputs;
    }

    /// Starts to read the next snapshot chunk, or sends the chunk whose read has ended. Reads take
    /// no time if flushes take none.
    pub(super) fn read_beside(&mut self, now: Ticks, out: &mut Vec<(usize, NodeOutput)>) {
        if let Some(read) = self.node.begin_chunk() {
            let micros = READ_MICROS_MAX.min(self.flush_micros);
            let takes = if micros > 0 { self.random.below(micros) } else { 0 };
            self.reading = Some((now.after(takes), read));
        }
        if let Some((_, read)) = self.reading.take_if(|(due, _)| *due <= now) {
            let mut outputs = std::mem::take(&mut self.outputs);
            self.node.end_chunk(now, &read, read.run(), &mut outputs);
            self.outputs = outputs;
            self.settle(now, out);
        }
    }

    /// The same for tables of snapshots that come in.
    pub(super) fn write_beside(&mut self, now: Ticks, out: &mut Vec<(usize, NodeOutput)>) {
        if self.node.awaits_flush() {
            self.flush_beside(now);
            self.settle(now, out);
        }
        if let Some(write) = self.node.begin_write() {
            let takes = self.random.below(READ_MICROS_MAX.min(self.flush_micros));
            self.writing = Some((now.after(takes), write));
        }
        if let Some((_, mut write)) = self.writing.take_if(|(due, _)| *due <= now) {
            write.run();
            let mut outputs = std::mem::take(&mut self.outputs);
            self.node.end_write(now, write, &mut outputs);
            self.outputs = outputs;
            self.settle(now, out);
        }
    }

    /// The same for digests.
    pub(super) fn compare_beside(&mut self, now: Ticks, out: &mut Vec<(usize, NodeOutput)>) {
        if let Some(read) = self.node.begin_digest() {
            let takes = self.random.below(READ_MICROS_MAX);
            self.comparing = Some((now.after(takes), read));
        }
        if let Some((_, read)) = self.comparing.take_if(|(due, _)| *due <= now) {
            let mut outputs = std::mem::take(&mut self.outputs);
            self.node.end_digest(now, &read, read.run(), &mut outputs);
            self.outputs = outputs;
            self.settle(now, out);
        }
    }
}

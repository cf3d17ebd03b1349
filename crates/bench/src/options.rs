//! The command line, of `holm-bench` and of `holm bench`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::cell::Cell;
use crate::compare::Compare;
use crate::load::Load;
use crate::records::{KEY_BYTES, VALUE_BYTES};

/// Runs the same workloads on Holm and on alternative databases.
///
/// Each cell (a workload with a number of threads) runs on every store before the next begins, each
/// in a separate process, and all cells run `--runs` times, so that other load on the machine
/// affects all stores alike. Tables show medians over the runs; `of best` is a store's rate divided
/// by that of the best peer.
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "holm-bench", version, args_conflicts_with_subcommands = true)]
pub struct Options {
    /// The command to run instead of a measurement.
    #[command(subcommand)]
    pub command: Option<Command>,

    /// Stores to run, by name and comma-separated; by default all that were compiled in, except
    /// variants of Holm, which have to be named.
    #[arg(long, value_delimiter = ',')]
    pub stores: Vec<String>,

    /// Workloads to run, comma-separated: a group (`fill`), a workload (`get-cold`) or a cell
    /// (`commits/64`).
    #[arg(long, value_delimiter = ',')]
    pub workloads: Vec<String>,

    /// Measured time of a cell, unless its work is done earlier.
    #[arg(long, default_value_t = 3.0, value_parser = seconds)]
    pub seconds: f64,

    /// Time before the measured one, to fill caches and to start background threads.
    #[arg(long, default_value_t = 0.5, value_parser = seconds)]
    pub warm_up: f64,

    /// Time after which a cell ends even if its work is not done: fills, overwriting, the queue.
    #[arg(long, default_value_t = 15.0, value_parser = seconds)]
    pub patience: f64,

    /// Time for which a store is left alone after `overwrite`, before its space at rest is
    /// measured.
    #[arg(long, default_value_t = 0.0, value_parser = seconds)]
    pub rest: f64,

    /// Ends a cell after this many operations, for equal work instead of equal time.
    #[arg(long)]
    pub ops: Option<u64>,

    /// Number of repetitions of everything; the tables show medians.
    #[arg(long, default_value_t = 3)]
    pub runs: u32,

    /// Records of the stores: 16-byte keys, 128-byte values.
    #[arg(long, default_value_t = 1_000_000)]
    pub records: u64,

    /// Records of the cold cells; by default as many as `--records`.
    #[arg(long)]
    pub cold_records: Option<u64>,

    /// Memory of each store for caches and write buffers together, in MiB. In cold cells it is a
    /// tenth of their data.
    #[arg(long, default_value_t = 256)]
    pub memory: usize,

    /// The part of each value, 0 to 1, that can be compressed away.
    #[arg(long, default_value_t = 0.0)]
    pub compressible: f64,

    /// Directory for the data; a temporary directory is created in it and removed afterwards.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,

    /// Writes every sample and the medians to a file, updated after each cell.
    #[arg(long)]
    pub json: Option<PathBuf>,

    /// Format of standard output: text for people, or JSON for programs, the same as `--json`
    /// writes.
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT")]
    #[arg(default_value_t = Output::Text)]
    pub output: Output,

    /// Seed of all keys and values.
    #[arg(long, default_value_t = 42)]
    pub seed: u64,

    /// Runs everything once and briefly, only to check that it works; the figures mean nothing.
    #[arg(long)]
    pub smoke: bool,

    /// Lists stores and cells and exits.
    #[arg(long)]
    pub list: bool,

    /// Also runs the cells in which a limit row means nothing; for the smoke test.
    #[arg(long, hide = true)]
    pub all_cells: bool,

    /// The task of this child process, in `--dir`, for the one store and the one workload that are
    /// named.
    #[arg(long, hide = true)]
    pub child: Option<Task>,

    /// The number of the run, for a child.
    #[arg(long, hide = true, default_value_t = 0)]
    pub run: u32,
}

/// Commands besides measuring.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Compares results: the ratio of Holm to the best peer for each workload.
    Compare(Compare),
    /// Drives servers with many clients at once: Holm, etcd, Redis.
    Load(Load),
}

/// The task of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Task {
    /// Runs one cell on one store and prints its figures.
    Measure,
    /// Loads the hot records, then flushes and compacts.
    PrepareHot,
    /// Loads the cold records, then flushes and compacts.
    PrepareCold,
    /// Loads the hot records and closes the store.
    PrepareClosed,
    /// Loads a store durably, reports that, and waits to be killed.
    LoadAndWait,
}

/// The format of standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Tables, for people.
    Text,
    /// One JSON value, for programs.
    Json,
}

/// Parses a time in seconds. One below zero counts as zero, and one above a year as a year.
pub(crate) fn seconds(text: &str) -> Result<f64, String> {
    const YEAR: f64 = 365.0 * 86_400.0;
    let seconds = text.parse::<f64>().ok().filter(|seconds| !seconds.is_nan());
    let seconds = seconds.ok_or("a number of seconds is wanted")?;
    Ok(seconds.clamp(0.0, YEAR))
}

impl Options {
    /// Applies the settings implied by `--smoke`.
    pub(crate) fn settle(mut self) -> Options {
        if self.smoke {
            self.runs = 1;
            self.records = 2000;
            self.cold_records = None;
            self.ops = Some(self.ops.unwrap_or(100));
            (self.seconds, self.warm_up, self.patience) = (5.0, 0.0, 5.0);
        }
        self
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory << 20
    }

    pub(crate) fn cold_records(&self) -> u64 {
        self.cold_records.unwrap_or(self.records)
    }

    /// The memory of cold cells: a tenth of the data.
    pub(crate) fn cold_memory_bytes(&self) -> usize {
        self.cold_records() as usize * (KEY_BYTES + VALUE_BYTES) / 10
    }

    /// Returns the arguments for a child with the same options.
    pub(crate) fn child(
        &self,
        task: Task,
        store: &str,
        cell: Cell,
        dir: &Path,
        run: u32,
    ) -> Vec<OsString> {
        let task = match task {
            Task::Measure => "measure",
            Task::PrepareHot => "prepare-hot",
            Task::PrepareCold => "prepare-cold",
            Task::PrepareClosed => "prepare-closed",
            Task::LoadAndWait => "load-and-wait",
        };
        let mut arguments = vec![
            ("--child", task.to_owned()),
            ("--stores", store.to_owned()),
            ("--workloads", cell.name()),
            ("--seconds", self.seconds.to_string()),
            ("--warm-up", self.warm_up.to_string()),
            ("--patience", self.patience.to_string()),
            ("--rest", self.rest.to_string()),
            ("--run", run.to_string()),
            ("--records", self.records.to_string()),
            ("--cold-records", self.cold_records().to_string()),
            ("--memory", self.memory.to_string()),
            ("--compressible", self.compressible.to_string()),
            ("--seed", self.seed.to_string()),
        ];
        arguments.extend(self.ops.map(|ops| ("--ops", ops.to_string())));
        let mut words: Vec<OsString> =
            arguments.into_iter().flat_map(|(name, value)| [name.into(), value.into()]).collect();
        words.extend(["--dir".into(), dir.into()]);
        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_seconds_is_a_time() {
        assert_eq!(seconds("0.5"), Ok(0.5));
        assert_eq!(seconds("-1"), Ok(0.0));
        assert_eq!(seconds("1e9"), seconds("inf"));
        assert!(seconds("1e9").is_ok() && seconds("nan").is_err() && seconds("5s").is_err());
    }
}

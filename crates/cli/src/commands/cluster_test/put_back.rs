//! A node whose directory is copied before the faults of a round, and put back after them. It has
//! to notice that and join anew, while the clients go on.
//!
//! ```text
//!   the other nodes keep running        they know how long its log was
//!   all are stopped, or all are killed  only their files know; they start in any order
//! ```

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use tokio::time::sleep;

use super::{Cluster, WHOLE_TIME, tracing_line};
use crate::exit::{Failure, Result};

/// Times in which the others hear how long the log of a node is, and in which they store that.
const TOLD_TIME: Duration = Duration::from_secs(3);
const STORED_TIME: Duration = Duration::from_secs(7);

/// The folder of the copy, beside those of the nodes.
const COPY: &str = "copy";

impl Cluster {
    /// Copies the directory of a node; returns the node's place.
    pub(super) fn copy_a_node(&mut self) -> Result<usize> {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        tracing_line(&format!("node {} is copied", at + 1));
        self.nodes[at].kill();
        let directory = self.directory_of(at);
        copy(&directory, &self.directory.join(COPY)).map_err(Failure::io(&directory, "copy"))?;
        self.nodes[at] = self.start(at)?;
        Ok(at)
    }

    /// Puts the copy back in one of three ways, by the number `kind`, and waits until a new node
    /// has taken its place.
    pub(super) async fn put_back(&mut self, at: usize, kind: u64) -> Result {
        self.whole().await?;
        let number = self.number_of(at, Instant::now() + WHOLE_TIME, |_| true).await?;
        sleep(TOLD_TIME).await;
        tracing_line(&format!("node {} is put back, in way {}", at + 1, kind % 3));
        let mut ended = Vec::from_iter(0..self.nodes.len());
        match kind % 3 {
            0 => {
                self.nodes[at].kill();
                ended = vec![at];
            }
            1 => self.nodes.iter_mut().for_each(|node| node.stop()),
            _ => {
                sleep(STORED_TIME).await;
                self.nodes.iter_mut().for_each(|node| node.kill());
            }
        }
        let directory = self.directory_of(at);
        fs::remove_dir_all(&directory)
            .and_then(|()| fs::rename(self.directory.join(COPY), &directory))
            .map_err(Failure::io(&directory, "replace"))?;
        while !ended.is_empty() {
            let next = ended.swap_remove(self.random.below(ended.len() as u64) as usize);
            self.nodes[next] = self.start(next)?;
        }
        self.number_of(at, Instant::now() + WHOLE_TIME, |new| new != number).await.map(drop)
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        match entry.file_type()?.is_dir() {
            true => copy(&from, &to)?,
            false => _ = fs::copy(from, to)?,
        }
    }
    Ok(())
}

//! Long forks: each client writes a key of its own, and all read those of the others. The writes
//! share nothing but the time of the cluster, and all readers have to agree on their order.

use super::register::{read, write};
use super::{RegisterWorkload, Workload, split_sometimes, think, verdict};
use crate::checker::{Level, Options, long_fork};
use crate::history::History;
use crate::world::client::{Client, Program};
use crate::world::clock::MS;
use crate::world::judge::Violation;

/// Time after which clients go on with new keys, in microseconds: a few transactions of each.
const ROUND_MICROS: u64 = 500 * MS;

/// Writes of single keys and reads of several, in up to sixteen groups.
#[derive(Debug, Clone, Copy)]
pub struct LongForkWorkload;

impl Workload for LongForkWorkload {
    fn client(&self, client: Client) -> Program {
        Box::pin(run(client))
    }

    fn check(&self, history: &History) -> Result<(), Violation> {
        verdict(&long_fork::check(history, &Options::at(Level::StrictSerializable)))?;
        RegisterWorkload::default().check(history)
    }
}

async fn run(client: Client) {
    let mut session = client.number();
    let mut written = None;
    while !client.is_closing() {
        let round = client.now().0 / ROUND_MICROS;
        let keys = [0, 4, 8, 12].map(|digit| format!("f{:x}/{round}", digit + round % 4));
        let mut keys = keys.each_ref().map(String::as_str);
        match keys.get(client.number() as usize - 1) {
            Some(own) if written != Some(round) && client.random(2) == 0 => {
                written = Some(round);
                write(&client, &mut session, own, 1).await;
            }
            _ => {
                // The group of the first key gives the timestamp.
                keys.rotate_left(client.random(4) as usize);
                read(&client, session, &keys).await;
            }
        }
        split_sometimes(&client, 'f').await;
        think(&client).await;
    }
}

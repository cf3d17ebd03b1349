//! How a shard ends transactions without their drivers.
//!
//! In the product a leader does this when a promise lasts too long, or an older transaction waits
//! for it. Here it happens at any time, and several times at once.

use super::Ts;
use super::keys::Key;
use super::message::{Address, Calls, Name, Out, Outcome, Part, Request, Response};
use super::state::Unfinished;

#[derive(Debug)]
pub(super) struct Recovery {
    name: Name,
    /// A key of the shard that has the promise or the record.
    home: Key,
    task: Task,
    /// They are not repeated: the shard begins another recovery instead.
    calls: Calls,
}

#[derive(Debug)]
enum Task {
    /// The shard has promised the part with the record, and asks the others for their promises.
    Confirm { latest: Ts },
    /// The shard has promised another part, and asks for the record.
    AskRecord,
    /// The transaction has committed in this shard, which ends the promises of the others.
    EndOthers,
}

impl Recovery {
    pub(super) fn of_promise(home: Key, since: Ts, part: Part, out: &mut Out) -> Recovery {
        let (name, mut calls) = (part.name, Calls::default());
        if !part.has_record() {
            calls.call(Address::Leader(part.anchor), Request::Settle { name }, out);
            return Recovery { name, home, task: Task::AskRecord, calls };
        }
        for key in part.others.iter() {
            calls.call(Address::Leader(key), Request::Confirm { name, key }, out);
        }
        Recovery { name, home, task: Task::Confirm { latest: since }, calls }
    }

    pub(super) fn of_commit(home: Key, name: Name, commit: Unfinished, out: &mut Out) -> Recovery {
        let (outcome, mut calls) = (Outcome::Committed(commit.ts), Calls::default());
        for key in commit.others.iter() {
            calls.call(Address::Leader(key), Request::End { name, outcome }, out);
        }
        Recovery { name, home, task: Task::EndOthers, calls }
    }

    pub(super) fn response(&mut self, id: u32, response: Response, out: &mut Out) {
        if self.calls.end(id).is_none() {
            return;
        }
        let name = self.name;
        let conclusion = match (&mut self.task, response) {
            (Task::Confirm { latest }, Response::Promised { since }) => {
                *latest = since.max(*latest);
                if !self.calls.is_empty() {
                    return;
                }
                out.count("recoveries that found all promises");
                Request::Decide { name, outcome: Outcome::Committed(*latest) }
            }
            (Task::Confirm { .. }, _) => Request::Decide { name, outcome: Outcome::Aborted },
            (Task::AskRecord, Response::Ended(outcome)) => Request::End { name, outcome },
            // It has expired, so it is not unfinished and can never commit any more. If it has
            // committed, a late message has made this promise again.
            (Task::AskRecord, _) => {
                out.count("promises of expired transactions");
                Request::End { name, outcome: Outcome::Aborted }
            }
            (Task::EndOthers, _) if self.calls.is_empty() => Request::Finished { name },
            (Task::EndOthers, _) => return,
        };
        self.calls.forget();
        out.send(Address::Leader(self.home), conclusion);
    }
}

//! Which inputs can wait until the others have had their step.
//!
//! ```text
//!   a packet   news of commits in groups 3 and 7, entry of group 9
//!   first      the entry: its write begins
//!   then       the news: those commits are applied while the disk works
//! ```

use cluster::{CALLS, Input, TIME};

/// With more inputs the node is busy, and one step for all of them is less work.
const FEW: usize = 32;

/// Takes the heartbeats out of some inputs, if that leaves anything. Each group gets its messages
/// in the order in which they have come.
pub(super) fn take_heartbeats(inputs: &mut Vec<Input>) -> Vec<Input> {
    let is_heartbeat = |input: &Input| match input {
        Input::Message { group: TIME | CALLS, .. } => false,
        Input::Message { bytes, .. } => raft::codec::is_heartbeat(bytes),
        _ => false,
    };
    let count = inputs.iter().filter(|input| is_heartbeat(input)).count();
    if count == 0 || count == inputs.len() || inputs.len() > FEW {
        return Vec::new();
    }
    let group_of = |input: &Input| match input {
        Input::Message { group, .. } | Input::Request { group, .. } => Some(*group),
        _ => None,
    };
    let others = inputs.iter().filter(|input| !is_heartbeat(input));
    let busy: Vec<_> = others.map(group_of).collect();
    inputs.extract_if(.., |input| is_heartbeat(input) && !busy.contains(&group_of(input))).collect()
}

#[cfg(test)]
mod tests {
    use raft::codec::encode_message;
    use raft::{Body, LogIndex, Message, ReplicaId, Term, Ticks};

    use super::*;

    #[test]
    fn heartbeats_come_after_the_messages_of_other_groups() {
        let message = |group, body| {
            let (from, mut bytes) = (ReplicaId(1), Vec::new());
            encode_message(&Message { from, to: ReplicaId(2), term: Term(1), body }, &mut bytes);
            Input::Message { group, from, bytes: bytes.into() }
        };
        let (commit, sent) = (LogIndex(1), Ticks(0));
        let beat =
            |group| message(group, Body::Heartbeat { commit, round: 0, sent, is_quiet: true });
        let answer = message(5, Body::HeartbeatReply { round: 0, sent });
        let groups = |inputs: &[Input]| -> Vec<u64> {
            let group = |input: &Input| match input {
                Input::Message { group, .. } => *group,
                _ => 0,
            };
            inputs.iter().map(group).collect()
        };
        let mut inputs = vec![beat(3), beat(4), answer];
        assert_eq!(groups(&take_heartbeats(&mut inputs)), [], "nothing else waits");
        inputs.push(message(4, Body::AppendReply { matched: commit }));
        assert_eq!(groups(&take_heartbeats(&mut inputs)), [3, 5]);
        assert_eq!(groups(&inputs), [4, 4]);
    }
}

//! Whether a change that has failed may have taken place all the same. The last attempt does not
//! tell: a server that dies during the first one refuses the connection of the next.

use std::sync::atomic::{AtomicBool, Ordering};

use types::Error;

use crate::remote::failure::Meaning;

/// What is known of the attempts at one change.
pub(super) struct Doubt {
    /// The command that shows whether it has taken place.
    shown_by: &'static str,
    may_have_begun: AtomicBool,
}

impl Doubt {
    pub(super) fn shown_by(command: &'static str) -> Doubt {
        Doubt { shown_by: command, may_have_begun: AtomicBool::new(false) }
    }

    /// Records an attempt that has failed.
    pub(super) fn note(&self, failure: &Meaning) {
        let is_open = !matches!(
            failure,
            Meaning::Refused(_) | Meaning::Busy(..) | Meaning::Elsewhere(..) | Meaning::Unsent(_)
        );
        self.may_have_begun.fetch_or(is_open, Ordering::Relaxed);
    }

    pub(super) fn may_have_begun(&self) -> bool {
        self.may_have_begun.load(Ordering::Relaxed)
    }

    /// Takes the end of a call, and adds the doubt to its error. A long change takes many calls.
    pub(super) fn end<A>(&self, mut answer: Result<A, Error>) -> Result<A, Error> {
        match &mut answer {
            Ok(_) => self.may_have_begun.store(true, Ordering::Relaxed),
            Err(Error::Unreachable { what, .. }) if self.may_have_begun() => {
                *what = format!(
                    "the change may have taken place, or go on: see `{}` before you ask again; \
                     {what}",
                    self.shown_by
                );
            }
            Err(_) => {}
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A merge was reported as failed, and to repeat it merged one more shard.
    #[test]
    fn a_refused_connection_leaves_doubt_only_after_an_attempt_that_may_have_arrived() {
        let refused = || Error::Unreachable { address: "a:1".into(), what: "refused".into() };
        let is_said = |before: &dyn Fn(&Doubt)| {
            let doubt = Doubt::shown_by("holm cluster");
            before(&doubt);
            doubt.note(&Meaning::Unsent(refused()));
            doubt.end::<()>(Err(refused())).unwrap_err().to_string().contains("may have taken")
        };
        assert!(!is_said(&|doubt| doubt.note(&Meaning::Elsewhere(refused(), None))));
        assert!(is_said(&|doubt| doubt.note(&Meaning::Lost(refused()))));
        assert!(is_said(&|doubt| doubt.end(Ok(())).unwrap()));
    }
}

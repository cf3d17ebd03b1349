//! Transactions of which a group will never promise its part.
//!
//! The leader of the group with the record may find that a part is missing, and aborts the
//! transaction. The message that asks for the part may still be on its way, and must find out.
//!
//! ```text
//!   state   | all that began up to: timestamp | count | start home nonce …      numbers: varints
//! ```
//!
//! This happens if the node that drives a transaction has stopped or is cut off, and if an older
//! transaction wants its keys. Beyond a limit the oldest ones become one timestamp, which stands
//! for everything that began before.

use std::collections::BTreeSet;

use base::Timestamp;
use base::codec::{Reader, Truncated, put_varint};

use crate::state::TxnId;

/// Number of transactions that are kept by name.
const NAMES_MAX: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Refused {
    /// Transactions that began here or earlier are refused.
    upto: Timestamp,
    names: BTreeSet<TxnId>,
}

impl Refused {
    pub(crate) fn has(&self, txn: &TxnId) -> bool {
        txn.start <= self.upto || self.names.contains(txn)
    }

    pub(crate) fn add(&mut self, txn: TxnId) {
        self.names.insert(txn);
        self.shorten();
    }

    /// Adds those of a group that is absorbed.
    pub(crate) fn absorb(&mut self, other: Refused) {
        self.upto = self.upto.max(other.upto);
        self.names.extend(other.names);
        self.shorten();
    }

    fn shorten(&mut self) {
        while self.names.len() > NAMES_MAX
            && let Some(oldest) = self.names.pop_first()
        {
            self.upto = self.upto.max(oldest.start);
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.upto.raw());
        put_varint(out, self.names.len() as u64);
        for TxnId { start, home, nonce } in &self.names {
            [start.raw(), *home, *nonce].into_iter().for_each(|number| put_varint(out, number));
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Refused, Truncated> {
        let upto = Timestamp::from_raw(reader.varint()?);
        let names = (0..reader.varint()?).map(|_| {
            let start = Timestamp::from_raw(reader.varint()?);
            Ok(TxnId { start, home: reader.varint()?, nonce: reader.varint()? })
        });
        Ok(Refused { upto, names: names.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_refused_stays_so_however_much_follows() {
        let txn = |n: u64| TxnId { start: Timestamp::from_raw(n / 2), home: 1, nonce: n };
        let mut refused = Refused::default();
        assert!(!refused.has(&txn(7)));
        for n in (7..).step_by(2).take(3 * NAMES_MAX) {
            refused.add(txn(n));
            assert!(refused.has(&txn(7)) && refused.has(&txn(n)) && !refused.has(&txn(n + 2)));
        }
        assert_eq!(refused.names.len(), NAMES_MAX);
        let mut bytes = Vec::new();
        refused.encode(&mut bytes);
        assert_eq!(Refused::decode(&mut Reader::new(&bytes)).ok(), Some(refused.clone()));
        assert!(
            (0..bytes.len()).all(|len| Refused::decode(&mut Reader::new(&bytes[..len])).is_err())
        );
        let mut other = Refused::default();
        other.add(txn(1 << 20));
        other.absorb(refused);
        assert!(other.has(&txn(7)) && other.has(&txn(1 << 20)) && !other.has(&txn(1 << 19)));
    }
}

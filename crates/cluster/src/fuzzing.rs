//! The entry point for the fuzzer, which calls the decoders with arbitrary bytes. They must not
//! panic, loop, or take memory beyond a small multiple of their input. What they accept is encoded,
//! and has to be the same after that is decoded and encoded again. It may lose something the first
//! time: a state can name a version that lacks some parts of its format.

use std::fmt::Debug;

use bytes::Bytes;

use crate::codec;
use crate::command::Command;
use crate::recovery::Survey;
use crate::state::ReplicaState;

/// Decodes the bytes behind the first one as what that chooses: a command of the log, the state of
/// a replica, a request, a response, or a survey for a recovery.
///
/// # Panics
/// If an encoded value changes when it is decoded and encoded again.
pub fn cluster(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    let bytes = Bytes::copy_from_slice(rest);
    match kind % 5 {
        0 => round_trip(&bytes, Command::decode, Command::encode),
        1 => round_trip(&bytes, |it| ReplicaState::decode(it), |it| it.encode().into()),
        2 => round_trip(&bytes, codec::decode_request, codec::encode_request),
        3 => round_trip(&bytes, codec::decode_response, codec::encode_response),
        _ => round_trip(&bytes, |it| Survey::decode(it, &[]), |it| it.encode().into()),
    }
}

fn round_trip<T, E: Debug>(
    bytes: &Bytes,
    decode: impl Fn(&Bytes) -> Result<T, E>,
    encode: impl Fn(&T) -> Bytes,
) {
    if let Ok(value) = decode(bytes) {
        let encoded = encode(&value);
        assert_eq!(encode(&decode(&encoded).expect("what is encoded can be decoded")), encoded);
    }
}

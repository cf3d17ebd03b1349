//! The gRPC codec, with small buffers and a limit on the number of items.

use std::marker::PhantomData;

use prost::{Message, Name};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};
use types::Error;

use crate::MESSAGE_ITEMS_MAX;
use crate::error::to_status;
use crate::items::count_items;
use crate::v1::WatchResponse;

/// Initial size of a buffer in bytes: enough for a row or two. A call takes four buffers, two at
/// each end. The library's default of 8 KiB is too large for the per-thread caches of allocators.
const BUFFER_BYTES: usize = 1_000;

/// Size in bytes at which a stream passes on its buffered messages.
const YIELD_BYTES: usize = 32 << 10;

/// A Protocol Buffers codec.
#[derive(Debug, Clone)]
pub struct Protobuf<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Protobuf<T, U> {
    fn default() -> Protobuf<T, U> {
        Protobuf(PhantomData)
    }
}

impl<T, U> Codec for Protobuf<T, U>
where
    T: Message + Send + 'static,
    U: Message + Name + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Counting<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Counting<U> {
        Counting(ProstCodec::<T, U>::raw_decoder(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)))
    }
}

/// The codec of the generated code: as [`Protobuf`], but a long message gets a buffer of its exact
/// length. So it is not copied while that grows, and no later message keeps it alive.
#[derive(Debug)]
pub struct Fitted<T, U>(Protobuf<T, U>);

impl<T, U> Default for Fitted<T, U> {
    fn default() -> Fitted<T, U> {
        Fitted(Protobuf::default())
    }
}

impl<T, U> Codec for Fitted<T, U>
where
    T: Message + Send + 'static,
    U: Message + Name + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Fitted<T, U>;
    type Decoder = Counting<U>;

    fn encoder(&mut self) -> Fitted<T, U> {
        Fitted::default()
    }

    fn decoder(&mut self) -> Counting<U> {
        self.0.decoder()
    }
}

impl<T: Message, U> Encoder for Fitted<T, U> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.encode_raw(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

/// Decodes messages, and refuses those with more than [`MESSAGE_ITEMS_MAX`] items. The changes of a
/// watch are not counted.
#[derive(Debug)]
pub struct Counting<U>(ProstDecoder<U>);

impl<U: Message + Name + Default> Decoder for Counting<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let message = bytes::Buf::chunk(buffer);
        // An item takes at least two bytes. The changes of a commit come as one message, and a
        // single operation may have deleted any number of keys.
        if message.len() / 2 > MESSAGE_ITEMS_MAX && U::NAME != WatchResponse::NAME {
            let count = count_items(&U::full_name(), message);
            if count > MESSAGE_ITEMS_MAX {
                let what = format!(
                    "{count} items in one message, {MESSAGE_ITEMS_MAX} are allowed: make several"
                );
                return Err(to_status(&Error::Invalid(what)));
            }
        }
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

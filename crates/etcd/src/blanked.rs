//! A connection of HTTP/2 whose client may name the server in any way ([`base::authority`]).

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};

use base::authority::Blanker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The connection, of which nothing has been read before.
pub(crate) struct Blanked<S> {
    stream: S,
    blanker: Blanker,
}

impl<S> Blanked<S> {
    pub(crate) fn new(stream: S) -> Blanked<S> {
        Blanked { stream, blanker: Blanker::default() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Blanked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.blanker.pass(&mut buf.filled_mut()[before..]);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Blanked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

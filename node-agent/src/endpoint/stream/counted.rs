//! Counts the descriptors of streams against the share of their pod's namespace.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use async_trait::async_trait;
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool};
use skiff_streaming::{NodeError, SessionControl};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::failed;

/// The number of descriptors of an exec or an attachment: stdin, stdout and stderr.
pub(super) const PER_SESSION: usize = 3;

/// Draws the descriptors of one stream from the budget.
pub(super) fn admit(namespace: &str, count: usize) -> Result<Permit, NodeError> {
    let permit = DESCRIPTORS.take(Pool::Streams, Holder::namespace_of(namespace), count);
    permit.map_err(|error| {
        let message = format!("too many streams to pods of namespace \"{namespace}\": {error}");
        failed(503, message)
    })
}

/// A connection or a session that keeps its permit, and any other guard.
pub(super) struct WithPermit<T, G = Permit> {
    inner: T,
    _guard: G,
}

impl<T, G> WithPermit<T, G> {
    pub fn new(inner: T, guard: G) -> Self {
        Self { inner, _guard: guard }
    }
}

impl<T: AsyncRead + Unpin, G: Unpin> AsyncRead for WithPermit<T, G> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin, G: Unpin> AsyncWrite for WithPermit<T, G> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[async_trait]
impl<T: SessionControl> SessionControl for WithPermit<T> {
    fn resize(&self, columns: u16, rows: u16) {
        self.inner.resize(columns, rows);
    }

    async fn wait(&self) -> Result<i32, NodeError> {
        self.inner.wait().await
    }

    fn close(&self) {
        self.inner.close();
    }
}

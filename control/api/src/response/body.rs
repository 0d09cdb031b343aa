//! Response bodies.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::Stream;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;

/// The body of a response.
pub(crate) enum Body {
    /// Buffered bytes.
    Full(Option<Bytes>),
    /// Streamed bytes.
    Stream(Pin<Box<dyn Stream<Item = Bytes> + Send>>),
    /// The body of another server's response.
    Incoming(Incoming),
    /// Another server's body, rewritten as it passes.
    Rewritten(Pin<Box<dyn Stream<Item = Result<Bytes, hyper::Error>> + Send>>),
}

impl Body {
    pub(crate) fn full(bytes: impl Into<Bytes>) -> Self {
        Self::Full(Some(bytes.into()))
    }

    /// Keeps `charge` until the connection has sent or dropped the bytes of a buffered body, which may be
    /// after it has dropped the body.
    pub(crate) fn keep_until_sent(&mut self, charge: impl Send + 'static) {
        struct ChargedBytes<T> {
            bytes: Bytes,
            _charge: T,
        }
        impl<T> AsRef<[u8]> for ChargedBytes<T> {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }
        if let Self::Full(Some(bytes)) = self {
            *bytes = Bytes::from_owner(ChargedBytes {
                bytes: std::mem::take(bytes),
                _charge: charge,
            });
        }
    }

    pub(crate) fn empty() -> Self {
        Self::Full(None)
    }

    pub(crate) fn stream(stream: impl Stream<Item = Bytes> + Send + 'static) -> Self {
        Self::Stream(Box::pin(stream))
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.get_mut() {
            Self::Full(bytes) => Poll::Ready(bytes.take().map(|b| Ok(Frame::data(b)))),
            Self::Stream(stream) => stream
                .as_mut()
                .poll_next(cx)
                .map(|b| b.map(|b| Ok(Frame::data(b)))),
            Self::Incoming(incoming) => Pin::new(incoming).poll_frame(cx),
            Self::Rewritten(stream) => stream.as_mut().poll_next(cx).map_ok(Frame::data),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(bytes) => bytes.is_none(),
            Self::Stream(_) | Self::Rewritten(_) => false,
            Self::Incoming(incoming) => incoming.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64),
            Self::Stream(_) | Self::Rewritten(_) => SizeHint::default(),
            Self::Incoming(incoming) => incoming.size_hint(),
        }
    }
}

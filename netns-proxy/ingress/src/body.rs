//! Request and response bodies, passed on frame by frame.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;

use crate::{exchange::Exchange, headers};

type Polled = Poll<Option<hyper::Result<Frame<Bytes>>>>;

/// The state of an upload, for the response timeout.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    pub at: Instant,
    /// Whether the next step is the client's, not the backend's.
    pub awaits_client: bool,
    /// Whether the client aborted the body or framed it wrongly.
    pub failed: bool,
}

/// A client's request body. The default is empty.
#[derive(Default)]
pub(crate) struct RequestBody(Option<(Incoming, Arc<Mutex<Progress>>)>);

impl RequestBody {
    pub fn new(body: Incoming, now: Instant) -> Self {
        let progress = Progress {
            at: now,
            awaits_client: false,
            failed: false,
        };
        Self((!body.is_end_stream()).then(|| (body, Arc::new(Mutex::new(progress)))))
    }

    /// Returns `None` for an empty body.
    pub fn progress(&self) -> Option<Arc<Mutex<Progress>>> {
        self.0.as_ref().map(|(_, progress)| Arc::clone(progress))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Some((body, progress)) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let mut polled = Pin::new(body).poll_frame(cx);
        let mut progress = progress.lock();
        progress.awaits_client = polled.is_pending();
        progress.failed |= matches!(polled, Poll::Ready(Some(Err(_))));
        if let Poll::Ready(Some(Ok(frame))) = &mut polled {
            progress.at = Instant::now();
            // Some servers merge trailers into the headers.
            if let Some(trailers) = frame.trailers_mut() {
                let forged: Vec<_> = trailers
                    .keys()
                    .filter(|name| headers::is_forwarding(name))
                    .cloned()
                    .collect();
                for name in forged {
                    trailers.remove(name);
                }
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0
            .as_ref()
            .map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

pub(crate) enum ResponseBody {
    /// The proxy's own text, until it is sent.
    Local(Option<Bytes>),
    /// A backend's body. The exchange ends when hyper drops it.
    Backend(Incoming, Exchange),
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        Poll::Ready(match &mut *self {
            Self::Local(text) => text.take().map(|text| Ok(Frame::data(text))),
            Self::Backend(body, exchange) => {
                exchange.request.resumed();
                let frame = ready!(Pin::new(body).poll_frame(cx));
                match &frame {
                    Some(Ok(frame)) if frame.is_data() => exchange.request.offered_data(),
                    Some(Err(error)) => exchange.truncated(error),
                    _ => {}
                }
                frame
            }
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Local(text) => text.is_none(),
            Self::Backend(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Local(text) => SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64)),
            Self::Backend(body, _) => body.size_hint(),
        }
    }
}

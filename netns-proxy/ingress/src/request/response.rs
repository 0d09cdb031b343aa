//! The proxy's own responses, and the body type of every response.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, LOCATION},
};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;

use super::{Exchange, Text};
use crate::refusal::Refusal;

pub(super) type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// A response that the proxy generates without a backend.
pub(super) struct Answer {
    pub status: StatusCode,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// The refusal that the response stands for.
    pub refusal: Option<Refusal>,
    text: Option<String>,
}

impl Answer {
    pub fn empty(status: StatusCode) -> Self {
        Self {
            status,
            headers: Vec::new(),
            refusal: None,
            text: None,
        }
    }

    pub fn text(status: StatusCode, text: String) -> Self {
        let answer = Self {
            text: Some(text),
            ..Self::empty(status)
        };
        answer.with(
            CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        )
    }

    pub fn redirect(status: StatusCode, location: Text<'_>) -> Self {
        match location.into_value() {
            Some(location) => Self::empty(status).with(LOCATION, location),
            None => Refusal::INVALID_RULE.into(),
        }
    }

    pub fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub fn into_response(self, is_head: bool) -> Response<ResponseBody> {
        // hyper omits the body of a HEAD response only for HTTP/1.
        let text = if is_head { None } else { self.text };
        let mut response = Response::new(ResponseBody::Local(text.map(Bytes::from)));
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.headers);
        response
    }
}

impl From<Refusal> for Answer {
    fn from(refusal: Refusal) -> Self {
        Self {
            refusal: Some(refusal),
            ..Self::text(refusal.status(), format!("{}: {refusal}\n", refusal.status()))
        }
    }
}

pub(crate) enum ResponseBody {
    /// The proxy's own text, until it is sent.
    Local(Option<Bytes>),
    /// A backend's body. The exchange ends when hyper drops it.
    Backend(Incoming, Box<Exchange>),
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let (body, exchange) = match &mut *self {
            Self::Local(text) => return Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Backend(body, exchange) => (body, exchange),
        };
        exchange.request.resumed();
        let mut polled = exchange.read_ahead.poll_frame(cx, body).map_err(BodyError::from);
        if exchange
            .timer
            .as_mut()
            .is_some_and(|timer| timer.has_expired(cx, polled.is_ready()))
        {
            polled = Poll::Ready(Some(Err(Refusal::ResponseTimeout.into())));
        }
        if let Poll::Ready(Some(Ok(frame))) = &mut polled
            && let Some(data) = frame.data_mut()
        {
            match exchange.request.offer(data) {
                Ok(()) => exchange.sent(data.len() as u64),
                Err(refusal) => return Poll::Ready(Some(Err(refusal.into()))),
            }
        }
        if let Poll::Ready(Some(Err(error))) = &polled {
            exchange.truncated(&**error);
        }
        polled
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

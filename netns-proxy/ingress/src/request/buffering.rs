//! Reads the body of a request before it is sent, so that the backend gets a `Content-Length` and does not
//! wait for a slow client.

use std::time::Duration;

use http::{
    header::{CONTENT_LENGTH, TRANSFER_ENCODING},
    request::Parts,
};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use skiff_socket::budget::Holder;
use tokio::time::timeout;

use super::{Exchange, Facts};
use crate::{backend::RequestBody, buffer::Writer, refusal::Refusal};

/// Buffers `body`, and gives `head` its length. The client may be silent for `silence`. Trailers are dropped,
/// as nginx drops them.
///
/// If there is no room for a body with a declared length, the rest of it is streamed. A body without one is
/// refused instead, because a backend that needs the length may take the body for empty.
pub(super) async fn buffer(
    exchange: &Exchange,
    facts: &Facts,
    head: &mut Parts,
    body: &mut RequestBody,
    silence: Option<Duration>,
) -> Result<(), Refusal> {
    let declared = body.size_hint().exact();
    let namespace = exchange.target.route.namespace();
    let sender = Holder::outside(facts.origin.ip);
    let mut writer = Writer::new(exchange.request.client(), namespace, sender, declared);
    loop {
        let frame = timeout(silence.unwrap_or(Duration::MAX), body.frame()).await;
        let frame = frame.map_err(|_| Refusal::BodyTimeout)?.transpose()?;
        let Some(data) = frame.and_then(|frame| frame.into_data().ok()) else {
            break;
        };
        match writer.push(data).await {
            Ok(()) => {}
            Err(_) if declared.is_some() => break,
            Err(refusal) => return Err(refusal),
        }
    }
    let reader = writer.into_reader();
    head.headers.remove(TRANSFER_ENCODING);
    let length = declared.unwrap_or(reader.remaining());
    head.headers.insert(CONTENT_LENGTH, length.into());
    body.prepend(reader);
    Ok(())
}

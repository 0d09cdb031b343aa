//! The budget of requests that wait without a known user, and so have no tenant to charge.
//!
//! [`Strangers::serve`] wraps the whole work of a request, so it covers every wait: for an issuer's keys, for the store, for a seat or
//! for the body of a join. A request that never waits is never charged, so a flood locks out no token that can be verified at once.

use std::{
    future::poll_fn,
    net::IpAddr,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering},
    task::Poll,
};

use http::{Request, Version};
use http_body::Body as _;
use skiff_socket::budget::Holder;
use skiff_tasks::shares::{Allowance, Charge};

use super::SMALL;
use crate::{response::Body, status::Status};

/// The bytes that all such requests may hold. One address gets half.
const BYTES: usize = 32 << 20;
/// The memory of a request besides its head and body. It bounds the number of waiting requests.
const REQUEST_BYTES: usize = 16 << 10;
/// The memory of a header or a query parameter besides its text.
const FIELD_BYTES: usize = 128;
/// How often a request's target is copied: into its parsed path, its query and its audit trail.
const TARGET_COPIES: usize = 8;
/// The most of a body that an HTTP/2 client can send while nothing reads it.
pub(crate) const HTTP2_WINDOW: u32 = 1 << 20;
/// Buffer limit of an HTTP/1 connection, for unsent response data and for a request's headers. Buffered watch events are mostly
/// shared between connections.
pub(crate) const HTTP1_BUFFER: usize = 128 << 10;

/// The memory that requests without a known user hold, by client address.
pub(crate) struct Strangers(Allowance);

/// The sender of one request, until its user is known.
pub(crate) struct Stranger {
    address: IpAddr,
    /// The memory of the request while it waits.
    cost: usize,
    is_known: AtomicBool,
}

impl Stranger {
    pub(crate) fn new<B: http_body::Body>(address: IpAddr, request: &Request<B>) -> Self {
        let target = request
            .uri()
            .path_and_query()
            .map_or("", |target| target.as_str());
        let authority = request
            .uri()
            .authority()
            .map_or(0, |authority| authority.as_str().len());
        let headers = request.headers().iter();
        // A header may be copied once, as a token from a login or a subprotocol is.
        let headers: usize = headers
            .map(|(name, value)| name.as_str().len() + 2 * value.len())
            .sum();
        let fields = request.headers().len() + memchr::memchr_iter(b'&', target.as_bytes()).count();
        let unread = match request.version() {
            Version::HTTP_2 => HTTP2_WINDOW.into(),
            _ => HTTP1_BUFFER as u64,
        };
        let body = request.size_hint().upper().unwrap_or(unread).min(unread) as usize;
        let head = request.method().as_str().len() + authority + TARGET_COPIES * target.len() + headers;
        Self {
            address,
            // A join holds its body and the strings that were parsed from it.
            cost: REQUEST_BYTES + head + fields * FIELD_BYTES + 2 * body,
            is_known: AtomicBool::new(false),
        }
    }

    /// Returns a sender that has shown a certificate, and is never charged.
    pub(crate) fn certified(address: IpAddr) -> Self {
        Self {
            address,
            cost: 0,
            is_known: AtomicBool::new(true),
        }
    }

    /// Notes that the request has a user, whose own budget applies from now on.
    pub(crate) fn identify(&self) {
        self.is_known.store(true, Ordering::Relaxed);
    }
}

impl Default for Strangers {
    fn default() -> Self {
        Self(Allowance::new(BYTES))
    }
}

impl Strangers {
    /// Runs `work`, and charges its sender from the first wait until the user is known.
    ///
    /// # Errors
    /// Those of `work`, or 429 in place of a wait for which the sender's share has no room.
    pub(crate) async fn serve<T>(
        &self,
        sender: &Stranger,
        mut work: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Result<T, Status> {
        let mut charge = None;
        poll_fn(|cx| {
            let polled = work.as_mut().poll(cx);
            if sender.is_known.load(Ordering::Relaxed) {
                charge = None;
            } else if polled.is_pending() && charge.is_none() {
                match self.take(sender.address, sender.cost) {
                    Ok(taken) => charge = Some(taken),
                    Err(status) => return Poll::Ready(Err(status)),
                }
            }
            polled
        })
        .await
    }

    /// Charges a long refusal until it has been sent. A 403 repeats the request's path, and no tenant's pool counts it.
    ///
    /// # Errors
    /// 429 if the client's share has no room.
    pub(crate) fn charge_refusal(&self, address: IpAddr, body: &mut Body) -> Result<(), Status> {
        if let Some(length @ SMALL..) = body.size_hint().exact().map(|length| length as usize) {
            body.keep_until_sent(self.take(address, length)?);
        }
        Ok(())
    }

    fn take(&self, address: IpAddr, bytes: usize) -> Result<Charge, Status> {
        let client = format!("{:?}", Holder::outside(address));
        self.0.take(&client, bytes).ok_or_else(|| {
            let message = "too many unauthenticated or refused requests from this address; try again later";
            Status::new(429, "TooManyRequests", message).retry_after(1)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use futures::FutureExt as _;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn address(client: u8) -> IpAddr {
        [192, 0, 2, client].into()
    }

    /// Starts a request that never ends. Returns it, unless it was refused.
    fn waiting(strangers: &Strangers, sender: Stranger) -> Option<impl Future> {
        let mut request = Box::pin(async move { strangers.serve::<()>(&sender, pin!(pending())).await });
        match (&mut request).now_or_never() {
            Some(outcome) => outcome
                .map_err(|status| assert_eq!(status.code, 429))
                .ok()
                .and(None),
            None => Some(request),
        }
    }

    #[test]
    fn a_flood_holds_half_and_stops_no_other_address_and_no_request_that_is_known_or_prompt() {
        let strangers = Strangers::default();
        for seed in 0..20 {
            let random = &mut StdRng::seed_from_u64(seed);
            let [parameters, token, body] = [(); 3].map(|()| 1 << random.random_range(0..15));
            let request = Request::post(format!("/?{}", "a&".repeat(parameters)))
                .header("authorization", "a".repeat(token))
                .body("a".repeat(body))
                .unwrap();
            let sender = |client| Stranger::new(address(client), &request);
            let flood = Vec::from_iter(std::iter::from_fn(|| waiting(&strangers, sender(1))));
            let held = parameters * size_of::<(String, String)>() + token + body;
            assert!(
                (1..=1024).contains(&flood.len()) && flood.len() * held <= BYTES / 2,
                "seed {seed}"
            );

            assert!(waiting(&strangers, sender(2)).is_some(), "seed {seed}");
            let known = sender(1);
            known.identify();
            assert!(waiting(&strangers, known).is_some(), "seed {seed}");
            let prompt = strangers.serve(&sender(1), pin!(async { Ok(()) })).now_or_never();
            assert!(matches!(prompt, Some(Ok(()))), "seed {seed}");
        }
    }

    #[test]
    fn long_refusals_count_until_they_are_sent() {
        let strangers = Strangers::default();
        let refusal = |length| {
            let mut body = Body::full(vec![0; length]);
            strangers
                .charge_refusal(address(1), &mut body)
                .ok()
                .map(|()| body)
        };
        let unsent = Vec::from_iter(std::iter::from_fn(|| refusal(1 << 20)));
        assert_eq!(unsent.len(), 16);
        assert!(refusal(SMALL - 1).is_some());
        drop(unsent);
        assert!(refusal(1 << 20).is_some());
    }
}

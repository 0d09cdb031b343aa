//! The budget of requests that wait without a known user, and so have no tenant to charge.
//!
//! [`UnauthenticatedBudget::serve`] wraps the whole work of a request, so it covers every wait: for an
//! issuer's keys, for the store, for a seat or for the body of a join. A request that never waits is never
//! charged, so a flood locks out no token that can be verified at once. When there is no room, the address
//! that holds the most gives way, so floods from several addresses lock out no join either.

use std::{
    collections::{BTreeMap, HashMap},
    future::poll_fn,
    net::IpAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use futures::task::AtomicWaker;
use http::{Request, Version};
use http_body::Body as _;
use parking_lot::Mutex;
use skiff_socket::budget::Holder;
use skiff_tasks::shares::{Allowance, Charge};

use super::SMALL;
use crate::status::Status;

/// The bytes that all such requests may hold, and also the bytes of unsent refusals. One address gets half of
/// each.
const BYTES: usize = 32 << 20;
/// The memory of a request besides its head and body. It bounds the number of waiting requests.
const REQUEST_BYTES: usize = 16 << 10;
/// The memory of a header or a query parameter besides its text.
const FIELD_BYTES: usize = 128;
/// How often a request's target is copied: into its parsed path, its query and its audit trail.
const TARGET_COPIES: usize = 8;
/// The most of a body that an HTTP/2 client can send while nothing reads it.
pub(crate) const HTTP2_WINDOW: u32 = 1 << 20;
/// Buffer limit of an HTTP/1 connection, for unsent response data and for a request's headers. Buffered watch
/// events are mostly shared between connections.
pub(crate) const HTTP1_BUFFER: usize = 128 << 10;

/// The memory that requests without a known user hold, by client address.
pub(crate) struct UnauthenticatedBudget {
    requests: Allowance,
    waiting: Mutex<WaitingRequests>,
    refusals: Allowance,
}

/// The requests that have been charged.
#[derive(Default)]
struct WaitingRequests {
    /// The number of the latest request.
    latest: u64,
    clients: HashMap<String, Client>,
}

/// The waiting requests of one address, by number.
#[derive(Default)]
struct Client {
    bytes: usize,
    requests: BTreeMap<u64, (usize, Charge, Arc<Eviction>)>,
}

/// Tells a waiting request that it has lost its room.
#[derive(Default)]
struct Eviction {
    has_happened: AtomicBool,
    waker: AtomicWaker,
}

impl WaitingRequests {
    /// Frees the room of a request, unless that has happened already.
    fn remove(&mut self, address: &str, number: u64) -> Option<Arc<Eviction>> {
        let client = self.clients.get_mut(address)?;
        let (cost, _charge, eviction) = client.requests.remove(&number)?;
        client.bytes -= cost;
        if client.requests.is_empty() {
            self.clients.remove(address);
        }
        Some(eviction)
    }

    /// Evicts the oldest request of the address that holds the most, if `address` holds nothing or would
    /// still hold less with `cost` more. Returns whether it did.
    fn make_room(&mut self, address: &str, cost: usize) -> bool {
        let least = self.clients.get(address).map_or(0, |own| own.bytes + cost);
        let heaviest = self.clients.iter().max_by_key(|(_, client)| client.bytes);
        let oldest = heaviest
            .filter(|(_, client)| client.bytes > least)
            .and_then(|(address, client)| Some((address.clone(), *client.requests.keys().next()?)));
        let Some(eviction) = oldest.and_then(|(address, number)| self.remove(&address, number)) else {
            return false;
        };
        eviction.has_happened.store(true, Ordering::Release);
        eviction.waker.wake();
        true
    }
}

/// The room of one waiting request, which is freed when this is dropped.
struct WaitingSlot<'a> {
    unauthenticated: &'a UnauthenticatedBudget,
    address: String,
    number: u64,
    eviction: Arc<Eviction>,
}

impl Drop for WaitingSlot<'_> {
    fn drop(&mut self) {
        self.unauthenticated
            .waiting
            .lock()
            .remove(&self.address, self.number);
    }
}

/// The sender of one request, until its user is known.
pub(crate) struct RequestSender {
    address: IpAddr,
    /// The memory of the request while it waits.
    cost: usize,
    is_known: AtomicBool,
}

impl RequestSender {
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

impl Default for UnauthenticatedBudget {
    fn default() -> Self {
        Self {
            requests: Allowance::new(BYTES),
            waiting: Mutex::default(),
            refusals: Allowance::new(BYTES),
        }
    }
}

impl UnauthenticatedBudget {
    /// Runs `work`, and charges its sender from the first wait until the user is known.
    ///
    /// # Errors
    /// The errors of `work`, or 429 in place of a wait for which the sender's share has no room, or has none
    /// any more.
    pub(crate) async fn serve<T>(
        &self,
        sender: &RequestSender,
        mut work: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Result<T, Status> {
        let mut room = None;
        poll_fn(|cx| {
            let polled = work.as_mut().poll(cx);
            if sender.is_known.load(Ordering::Relaxed) {
                room = None;
            } else if polled.is_pending() {
                room = room.take().or_else(|| self.admit(sender));
                let Some(WaitingSlot { eviction, .. }) = &room else {
                    return Poll::Ready(Err(too_many()));
                };
                eviction.waker.register(cx.waker());
                if eviction.has_happened.load(Ordering::Acquire) {
                    return Poll::Ready(Err(too_many()));
                }
            }
            polled
        })
        .await
    }

    /// Charges a refusal of `length` bytes if it is long. A 403 repeats the request's path, and no tenant's
    /// pool counts it. The caller keeps the charge until the refusal has been sent.
    ///
    /// # Errors
    /// 429 if the client's share has no room.
    pub(crate) fn charge_refusal(&self, address: IpAddr, length: usize) -> Result<Option<Charge>, Status> {
        if length < SMALL {
            return Ok(None);
        }
        self.refusals
            .take(&client(address), length)
            .map(Some)
            .ok_or_else(too_many)
    }

    fn admit(&self, sender: &RequestSender) -> Option<WaitingSlot<'_>> {
        let address = client(sender.address);
        let mut waiting = self.waiting.lock();
        let charge = loop {
            match self.requests.take(&address, sender.cost) {
                Some(charge) => break charge,
                None if waiting.make_room(&address, sender.cost) => {}
                None => return None,
            }
        };
        waiting.latest += 1;
        let number = waiting.latest;
        let eviction = Arc::default();
        let client = waiting.clients.entry(address.clone()).or_default();
        client.bytes += sender.cost;
        client
            .requests
            .insert(number, (sender.cost, charge, Arc::clone(&eviction)));
        Some(WaitingSlot {
            unauthenticated: self,
            address,
            number,
            eviction,
        })
    }
}

/// Returns the name under which an address is charged. The addresses of an IPv6 /64 share one.
fn client(address: IpAddr) -> String {
    format!("{:?}", Holder::outside(address))
}

fn too_many() -> Status {
    let message = "too many unauthenticated or refused requests from this address; try again later";
    Status::new(429, "TooManyRequests", message).retry_after(1)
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
    fn waiting(
        unauthenticated: &UnauthenticatedBudget,
        sender: RequestSender,
    ) -> Option<impl Future<Output = Result<(), Status>> + Unpin> {
        let mut request =
            Box::pin(async move { unauthenticated.serve::<()>(&sender, pin!(pending())).await });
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
        let unauthenticated = UnauthenticatedBudget::default();
        for seed in 0..20 {
            let random = &mut StdRng::seed_from_u64(seed);
            let [parameters, token, body] = [(); 3].map(|()| 1 << random.random_range(0..15));
            let request = Request::post(format!("/?{}", "a&".repeat(parameters)))
                .header("authorization", "a".repeat(token))
                .body("a".repeat(body))
                .unwrap();
            let sender = |client| RequestSender::new(address(client), &request);
            let flood = Vec::from_iter(std::iter::from_fn(|| waiting(&unauthenticated, sender(1))));
            let held = parameters * size_of::<(String, String)>() + token + body;
            assert!(
                (1..=1024).contains(&flood.len()) && flood.len() * held <= BYTES / 2,
                "seed {seed}"
            );

            assert!(waiting(&unauthenticated, sender(2)).is_some(), "seed {seed}");
            let known = sender(1);
            known.identify();
            assert!(waiting(&unauthenticated, known).is_some(), "seed {seed}");
            let prompt = unauthenticated
                .serve(&sender(1), pin!(async { Ok(()) }))
                .now_or_never();
            assert!(matches!(prompt, Some(Ok(()))), "seed {seed}");
        }
    }

    #[test]
    fn floods_from_many_addresses_give_way_to_a_newcomer_and_stay_within_the_budget() {
        let unauthenticated = UnauthenticatedBudget::default();
        let sender = |client, body| RequestSender::new(address(client), &Request::new("a".repeat(body)));
        let mut floods = Vec::new();
        for client in 1..40 {
            for body in [60_000, 1] {
                floods.extend(std::iter::from_fn(|| {
                    waiting(&unauthenticated, sender(client, body))
                }));
            }
        }
        let mut join = waiting(&unauthenticated, sender(200, 2000)).expect("room for a newcomer");
        floods.extend(std::iter::from_fn(|| waiting(&unauthenticated, sender(41, 1))));
        assert!((&mut join).now_or_never().is_none(), "the join still waits");
        let before = floods.len();
        floods.retain_mut(|request| request.now_or_never().is_none());
        assert!(floods.len() < before && floods.len() * REQUEST_BYTES <= BYTES);
        drop((floods, join));
        assert!(unauthenticated.waiting.lock().clients.is_empty());
    }

    #[test]
    fn long_refusals_count_until_they_are_sent() {
        let unauthenticated = UnauthenticatedBudget::default();
        let refusal = |length| unauthenticated.charge_refusal(address(1), length).ok();
        let unsent = Vec::from_iter(std::iter::from_fn(|| refusal(1 << 20)));
        assert_eq!(unsent.len(), 16);
        assert!(refusal(SMALL - 1).is_some());
        drop(unsent);
        assert!(refusal(1 << 20).is_some());
    }
}

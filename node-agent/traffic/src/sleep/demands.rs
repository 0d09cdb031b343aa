//! Posts the proxy's demands to a server. Each Service port has one request at a time, so a flood on one does
//! not delay the others.
//!
//! The proxy repeats a demand that gets no answer, so dropping one is a retry.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use http::{Request, header::CONTENT_TYPE};
use kube::Client;
use skiff_netns_proxy::{
    Proxy,
    hold::{Demand, WakeReply},
};
use skiff_protocol::sleep::{self as protocol, WAKE_PATH};
use skiff_tasks::shares::{Limiter, Limits};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::relay::policy_address;

/// The limit on concurrent requests to the server.
const MAX_REQUESTS: usize = 16;
/// The limit on the queued demands of one Service port.
const MAX_QUEUED: usize = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between the requests for one Service port. After a denial it is shorter, because the Service
/// still sleeps.
const PAUSE: Duration = Duration::from_millis(10);
const DENIAL_PAUSE: Duration = Duration::from_millis(1);

/// A Service's `namespace/name`, and one of its ports.
type Key = (String, u16);

/// Posts the proxy's demands until cancelled.
#[tracing::instrument(name = "wake requests", skip_all)]
pub(crate) async fn run(proxy: Arc<Proxy>, client: Client) {
    let permits = Limiter::new(Limits::new(MAX_REQUESTS));
    // A port has an entry in `waiting` for as long as it has a round in progress.
    let mut waiting: HashMap<Key, VecDeque<Demand>> = HashMap::new();
    let mut rounds = FuturesUnordered::new();
    loop {
        tokio::select! {
            demand = proxy.next_demand() => match waiting.entry((demand.service.clone(), demand.port)) {
                Entry::Vacant(entry) => {
                    rounds.push(round(&client, &permits, demand, VecDeque::new()));
                    entry.insert(VecDeque::new());
                }
                Entry::Occupied(mut entry) => enqueue(entry.get_mut(), demand),
            },
            Some((key, mut rest)) = rounds.next() => {
                for demand in waiting.remove(&key).into_iter().flatten() {
                    enqueue(&mut rest, demand);
                }
                if let Some(first) = rest.pop_front() {
                    rounds.push(round(&client, &permits, first, rest));
                    waiting.insert(key, VecDeque::new());
                }
            }
        }
    }
}

/// Queues a demand. A demand that no policy can deny goes first.
fn enqueue(queue: &mut VecDeque<Demand>, demand: Demand) {
    match demand.client {
        None => queue.push_front(demand),
        Some(_) => queue.push_back(demand),
    }
    queue.truncate(MAX_QUEUED);
}

/// Posts `first`, and returns those of `rest` that still need a request.
///
/// Only a denial depends on the client, since policies apply again when a held client dials. Later demands
/// never share a reply: the Service may have gone back to sleep.
async fn round(
    client: &Client,
    permits: &Limiter,
    first: Demand,
    mut rest: VecDeque<Demand>,
) -> (Key, VecDeque<Demand>) {
    let key = (first.service.clone(), first.port);
    let namespace = first.service.split('/').next().unwrap_or_default();
    let permit = permits.acquire(namespace).await;
    let reply = timeout(REQUEST_TIMEOUT, post(client, &first))
        .await
        .ok()
        .flatten();
    drop(permit);
    match reply {
        Some(WakeReply::Denied) => first.answer(WakeReply::Denied),
        Some(reply) => {
            for demand in rest.drain(..).chain([first]) {
                demand.answer(reply);
            }
        }
        None => rest.clear(),
    }
    let is_denied = reply == Some(WakeReply::Denied);
    sleep(if is_denied { DENIAL_PAUSE } else { PAUSE }).await;
    (key, rest)
}

/// Posts a demand, and returns the reply; `None` for any failure, such as during an election.
async fn post(client: &Client, demand: &Demand) -> Option<WakeReply> {
    let service = &demand.service;
    let (namespace, name) = service.split_once('/')?;
    let body = protocol::Demand {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        port: demand.port,
        client: demand.client.map(policy_address),
    };
    let request = Request::post(WAKE_PATH).header(CONTENT_TYPE, "application/json");
    let reply = client
        .request(request.body(serde_json::to_vec(&body).ok()?).ok()?)
        .await;
    debug!(service, ?reply, "posted a demand");
    Some(match reply.ok()? {
        protocol::DemandResponse::Hold => WakeReply::Hold,
        protocol::DemandResponse::Denied => WakeReply::Denied,
        protocol::DemandResponse::Unavailable { .. } => WakeReply::Unavailable,
    })
}

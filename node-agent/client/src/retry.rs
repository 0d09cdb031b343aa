//! Retries of API requests and watches. Delays are random, so that nodes that lost a server together do not return together.
//!
//! A 429 rarely gets this far: the client itself waits for its `Retry-After` and repeats the request.

use std::time::Duration;

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use kube::{
    Api,
    runtime::watcher::{self, Event},
};
use skiff_backoff::Backoff;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::items::{self, Watched};

const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Short, because a node without its watches routes to pods that are gone.
const MAX_WATCH_DELAY: Duration = Duration::from_secs(3);
/// A failure this long after the previous one starts with the first delay again.
const RESET_AFTER: Duration = Duration::from_secs(30);
/// The server-side timeout of a watch, which is then resumed. The client accepts less than 295.
const WATCH_SECONDS: std::ops::Range<u32> = 240..295;

/// Returns the backoff for API requests, which ends at `max`. Use its jittered delays.
pub fn backoff(max: Duration) -> Backoff {
    Backoff::new(FIRST_DELAY, max)
}

/// Lists and then watches for ever. After a failure it resumes at the last resource version, and lists again only if that has
/// expired. The delay is part of the stream, so a `select!` around it keeps serving its other branches.
///
/// [`items`] describes what becomes of an object that cannot be decoded.
pub fn watch<K: Watched>(api: Api<K>, config: watcher::Config) -> BoxStream<'static, Event<K>> {
    let events = items::watch(api, config.timeout(rand::random_range(WATCH_SECONDS))).boxed();
    let state = (events, backoff(MAX_WATCH_DELAY), Instant::now());
    let events = stream::unfold(state, |(mut events, mut backoff, mut failed_at)| async move {
        loop {
            match events.next().await? {
                // It precedes every attempt to list, so it is no sign of success.
                Ok(Event::Init) => return Some((Event::Init, (events, backoff, failed_at))),
                Ok(event) => {
                    backoff.reset();
                    return Some((event, (events, backoff, failed_at)));
                }
                Err(error) => {
                    warn!(%error, resource = %K::plural(&()), "watch failed; retrying");
                    if std::mem::replace(&mut failed_at, Instant::now()).elapsed() >= RESET_AFTER {
                        backoff.reset();
                    }
                    sleep(backoff.next_jittered()).await;
                }
            }
        }
    });
    events.boxed()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, convert::Infallible, sync::Arc};

    use http::{Request, Response};
    use k8s_openapi::api::core::v1::Node;
    use kube::{Client, client::Body};
    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_watch_backs_off_and_resumes_without_listing_again() {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let node =
            |version| json!({"metadata": {"name": "n", "resourceVersion": version, "managedFields": [{}]}});
        // Eight lists fail, one works, two watches fail, one works.
        let server = tower::service_fn(move |request: Request<Body>| {
            let mut log = log.lock();
            log.push((Instant::now(), request.uri().to_string()));
            let (code, body) = match log.len() {
                9 => (
                    200,
                    json!({"metadata": {"resourceVersion": "7"}, "items": [node("5")]}),
                ),
                12 => (200, json!({"type": "MODIFIED", "object": node("8")})),
                _ => (500, json!({"kind": "Status", "code": 500})),
            };
            let mut response = Response::new(Body::from(format!("{body}\n").into_bytes()));
            *response.status_mut() = code.try_into().unwrap();
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let mut events = watch(
            Api::<Node>::all(Client::new(server, "")),
            watcher::Config::default(),
        );
        let changed = loop {
            if let Event::Apply(node) = events.next().await.unwrap() {
                break node;
            }
        };
        assert_eq!(changed.metadata.managed_fields, None);

        let requests = requests.lock();
        let is_resumed =
            |(_, uri): &(_, String)| uri.contains("watch=true") && uri.contains("resourceVersion=7");
        assert!(requests[9..].iter().all(is_resumed), "{requests:?}");
        let delays: Vec<_> = requests.windows(2).map(|pair| pair[1].0 - pair[0].0).collect();
        let capped = MAX_WATCH_DELAY / 2..MAX_WATCH_DELAY + FIRST_DELAY;
        assert!(
            delays[5..8].iter().all(|delay| capped.contains(delay)),
            "{delays:?}"
        );
        assert!(
            delays[5..8].iter().collect::<BTreeSet<_>>().len() > 1,
            "{delays:?}"
        );
        assert!(delays[9] < FIRST_DELAY * 2, "{delays:?}");
    }
}

//! Retries of API requests and watches. Delays are random, so that nodes that lost a server together do not
//! return together.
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
use skiff_support::Backoff;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::{
    items::{self, Watched},
    readiness::{Obstacle, Readiness},
};

const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Short, because a node without its watches routes to pods that are gone.
const MAX_WATCH_DELAY: Duration = Duration::from_secs(3);
/// A failure this long after the previous one starts with the first delay again.
const RESET_AFTER: Duration = Duration::from_secs(30);
/// A node is not Ready once the server has refused a watch that it needs for this long.
const REFUSAL_LIMIT: Duration = Duration::from_secs(60);
/// The server-side timeout of a watch, which is then resumed. The client accepts less than 295.
const WATCH_SECONDS: std::ops::Range<u32> = 240..295;

/// Returns the backoff for API requests, capped at `max`. Use its jittered delays.
pub fn backoff(max: Duration) -> Backoff {
    Backoff::new(FIRST_DELAY, max)
}

/// Lists and then watches for ever. After a failure it resumes at the last resource version, and lists again
/// only if that has expired. The delay is part of the stream, so a `select!` around it keeps serving its
/// other branches.
///
/// [`items`] describes what becomes of an object that cannot be decoded.
pub fn watch<K: Watched>(api: Api<K>, config: watcher::Config) -> BoxStream<'static, Event<K>> {
    watch_needed(api, config, Readiness::default())
}

/// Watches like [`watch`], for a kind that the node cannot work without. The node is not Ready while the
/// server refuses the watch.
pub fn watch_needed<K: Watched>(
    api: Api<K>,
    config: watcher::Config,
    readiness: Readiness,
) -> BoxStream<'static, Event<K>> {
    let events = items::watch(api, config.timeout(rand::random_range(WATCH_SECONDS))).boxed();
    let failures = Failures {
        resource: K::plural(&()).into_owned(),
        readiness,
        backoff: backoff(MAX_WATCH_DELAY),
        last: Instant::now(),
        refused_since: None,
        obstacle: None,
    };
    let events = stream::unfold((events, failures), |(mut events, mut failures)| async move {
        loop {
            let next = match failures.refused_since {
                // A watch that is accepted again may have nothing to report.
                Some(_) => timeout(RESET_AFTER, events.next()).await,
                None => Ok(events.next().await),
            };
            match next {
                // It precedes every attempt to list, so it is no sign of success.
                Ok(Some(Ok(Event::Init))) => return Some((Event::Init, (events, failures))),
                Ok(Some(Ok(event))) => {
                    failures.end();
                    return Some((event, (events, failures)));
                }
                Ok(Some(Err(error))) => sleep(failures.add(&error)).await,
                Ok(None) => return None,
                Err(_quiet) => failures.end(),
            }
        }
    });
    events.boxed()
}

/// The current series of failures of one watch.
struct Failures {
    resource: String,
    readiness: Readiness,
    backoff: Backoff,
    last: Instant,
    /// The start of an unbroken series of [refusals](is_refusal).
    refused_since: Option<Instant>,
    obstacle: Option<Obstacle>,
}

impl Failures {
    /// Notes a failure, and returns the delay before the next attempt.
    fn add(&mut self, error: &watcher::Error) -> Duration {
        warn!(%error, resource = %self.resource, "watch failed; retrying");
        if self.last.elapsed() >= RESET_AFTER {
            self.end();
        }
        self.last = Instant::now();
        if !is_refusal(error) {
            self.refused_since = None;
            self.obstacle = None;
            return self.backoff.next_jittered();
        }
        let refused_since = *self.refused_since.get_or_insert(self.last);
        if refused_since.elapsed() >= REFUSAL_LIMIT && self.obstacle.is_none() {
            let reason = format!(
                "the API server refuses the node's watch of {}; see the agent's log",
                self.resource
            );
            self.obstacle = Some(self.readiness.withhold(reason));
        }
        self.backoff.next_jittered()
    }

    fn end(&mut self) {
        self.backoff.reset();
        self.refused_since = None;
        self.obstacle = None;
    }
}

/// Whether a working server has refused a request, or sent an illegible answer. An outage or an overload does
/// not count: it would take the pods of all nodes out of their Services when it ends.
fn is_refusal(error: &watcher::Error) -> bool {
    use watcher::Error::{InitialListFailed, NoResourceVersion, WatchError, WatchFailed, WatchStartFailed};
    let code = match error {
        InitialListFailed(cause) | WatchStartFailed(cause) | WatchFailed(cause) => match cause {
            kube::Error::Api(status) => status.code,
            other => return matches!(other, kube::Error::SerdeError(_)),
        },
        WatchError(status) => status.code,
        NoResourceVersion => return true,
    };
    matches!(code, 400 | 403 | 404 | 500)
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
    async fn a_node_is_not_ready_while_its_watch_is_refused_but_stays_so_in_an_outage() {
        let code = Arc::new(Mutex::new(200));
        let current = Arc::clone(&code);
        let server = tower::service_fn(move |request: Request<Body>| {
            let current = Arc::clone(&current);
            let is_watch = request.uri().to_string().contains("watch=true");
            async move {
                // An accepted watch has nothing to report.
                while is_watch && *current.lock() == 200 {
                    sleep(Duration::from_secs(1)).await;
                }
                let code: u16 = *current.lock();
                let body = match code {
                    200 => json!({"metadata": {"resourceVersion": "7"}, "items": []}),
                    _ => json!({"kind": "Status", "code": code}),
                };
                Response::builder()
                    .status(code)
                    .body(Body::from(format!("{body}\n").into_bytes()))
            }
        });
        let api = Api::<Node>::all(Client::new(server, ""));
        let readiness = Readiness::default();
        tokio::spawn(watch_needed(api, watcher::Config::default(), readiness.clone()).count());
        for (next, seconds, is_ready) in [
            (200, 5, true),
            (503, 600, true),
            (429, 600, true),
            (403, 50, true),
            (403, 20, false),
            (200, 40, true),
            (500, 70, false),
            (503, 10, true),
        ] {
            *code.lock() = next;
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(readiness.refusal().is_none(), is_ready, "{next} for {seconds} s");
        }
    }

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

//! Fetches one kind of report from nodes on demand, and shares it between requests.
//!
//! Reports are fetched on demand, so that an idle cluster does no work.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use http::{Request, header};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::Instant};

use crate::{dialer::Dialer, response::Body};

/// Fetches in flight, over all requests.
const CONCURRENCY: usize = 64;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// A request is answered with the nodes that have reported by then.
const DEADLINE: Duration = Duration::from_secs(10);
const MAX_REPORT_BYTES: usize = 16 << 20;
/// How long a failed node is not asked again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The time between the two samples of a rate, when there is no earlier one.
const MIN_WINDOW: Duration = Duration::from_secs(1);
/// A rate begins at the newest sample that is at least this old. Below the autoscaler's period, so that is
/// its previous sample.
const WINDOW: Duration = Duration::from_secs(10);
/// Older samples are dropped, and so is the history of a node that no request has asked for.
const MAX_WINDOW: Duration = Duration::from_secs(60);

/// A document that nodes serve.
pub(super) trait Report: Sized + Send + Sync + 'static {
    const PATH: &'static str;
    /// For this long, requests share a report.
    const MAX_AGE: Duration;
    /// Whether it has counters, whose rates need an earlier report.
    const IS_CUMULATIVE: bool;

    fn parse(json: &[u8]) -> serde_json::Result<Self>;
}

/// The latest report of a node, and an earlier one. They are the same unless the report is cumulative.
pub(super) struct Span<R> {
    pub(super) earlier: Arc<R>,
    pub(super) latest: Arc<R>,
    pub(super) window: Duration,
}

struct History<R> {
    /// Oldest first.
    samples: VecDeque<(Instant, Arc<R>)>,
    used: Instant,
    /// When the last fetch failed, if it did.
    failed: Option<Instant>,
}

impl<R: Report> History<R> {
    fn new(now: Instant) -> Self {
        Self {
            samples: VecDeque::new(),
            used: now,
            failed: None,
        }
    }

    fn record(&mut self, now: Instant, report: R) {
        self.failed = None;
        self.samples
            .retain(|(time, _)| R::IS_CUMULATIVE && now - *time <= MAX_WINDOW);
        while self.samples.get(1).is_some_and(|(time, _)| now - *time >= WINDOW) {
            self.samples.pop_front();
        }
        self.samples.push_back((now, Arc::new(report)));
    }

    /// When to fetch before a request can be answered; `None` if the samples will do.
    fn next_fetch(&self, now: Instant) -> Option<Instant> {
        match (self.failed, self.samples.back()) {
            (Some(failed), _) => (now - failed >= RETRY_DELAY).then_some(now),
            (None, None) => Some(now),
            (None, Some((time, _))) if R::IS_CUMULATIVE && self.samples.len() == 1 => {
                Some(*time + MIN_WINDOW)
            }
            (None, Some((time, _))) => (now - *time >= R::MAX_AGE).then_some(now),
        }
    }

    fn span(&self) -> Option<Span<R>> {
        let (start, earlier) = self.samples.front()?;
        let (end, latest) = self.samples.back()?;
        self.failed.is_none().then(|| Span {
            earlier: earlier.clone(),
            latest: latest.clone(),
            window: *end - *start,
        })
    }
}

/// The lock is held during a fetch, so that concurrent requests wait for the same one.
type SharedHistory<R> = Arc<tokio::sync::Mutex<History<R>>>;
type Histories<R> = Mutex<HashMap<String, SharedHistory<R>>>;

pub(super) struct Scraper<R> {
    dialer: Arc<Dialer>,
    permits: Semaphore,
    nodes: Arc<Histories<R>>,
}

impl<R: Report> Scraper<R> {
    pub(super) fn new(dialer: Arc<Dialer>) -> Self {
        Self {
            dialer,
            permits: Semaphore::new(CONCURRENCY),
            nodes: Arc::default(),
        }
    }

    /// Returns the reports of the nodes that answer in time, by node name.
    pub(super) async fn collect(&self, nodes: Vec<String>) -> HashMap<String, Span<R>> {
        let mut pending = FuturesUnordered::new();
        for node in nodes {
            pending.push(async move { self.span(&node).await.map(|span| (node, span)) });
        }
        let mut spans = HashMap::new();
        let deadline = Instant::now() + DEADLINE;
        while let Ok(Some(span)) = tokio::time::timeout_at(deadline, pending.next()).await {
            spans.extend(span);
        }
        spans
    }

    async fn span(&self, node: &str) -> Option<Span<R>> {
        let history = self.history(node);
        let mut history = history.lock().await;
        history.used = Instant::now();
        while let Some(time) = history.next_fetch(Instant::now()) {
            tokio::time::sleep_until(time).await;
            let _permit = self.permits.acquire().await.ok()?;
            match tokio::time::timeout(NODE_TIMEOUT, self.fetch(node)).await {
                Ok(Ok(report)) => history.record(Instant::now(), report),
                failure => {
                    let error = failure.map_or_else(|elapsed| Some(elapsed.into()), Result::err);
                    tracing::debug!(node, path = R::PATH, ?error, "fetching metrics failed");
                    history.failed = Some(Instant::now());
                }
            }
        }
        history.span()
    }

    #[expect(clippy::disallowed_methods, reason = "the task is only a timer")]
    fn history(&self, node: &str) -> SharedHistory<R> {
        let mut nodes = self.nodes.lock();
        if nodes.is_empty() {
            tokio::spawn(expire(Arc::downgrade(&self.nodes)));
        }
        let new = || Arc::new(History::new(Instant::now()).into());
        nodes.entry(node.to_owned()).or_insert_with(new).clone()
    }

    async fn fetch(&self, node: &str) -> Result<R, Box<dyn std::error::Error + Send + Sync>> {
        let stream = self.dialer.node(node).await?;
        let request = Request::get(R::PATH)
            .header(header::HOST, "node")
            .body(Body::empty())?;
        let (response, _connection) = skiff_http::connection::send_once(stream, request).await?;
        if !response.status().is_success() {
            return Err(format!("the node answered {}", response.status()).into());
        }
        let body = skiff_http::read_body(response.into_body(), MAX_REPORT_BYTES).await?;
        Ok(R::parse(&body)?)
    }
}

/// Drops unused histories, and ends when none is left.
async fn expire<R>(nodes: Weak<Histories<R>>) {
    loop {
        tokio::time::sleep(MAX_WINDOW).await;
        let Some(nodes) = nodes.upgrade() else { return };
        let mut nodes = nodes.lock();
        nodes.retain(|_, history| {
            !history
                .try_lock()
                .is_ok_and(|idle| idle.used.elapsed() >= MAX_WINDOW)
        });
        if nodes.is_empty() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::traffic::Requests;

    #[test]
    fn a_rate_gets_two_samples_and_a_window_of_bounded_length() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut history = History::<Requests>::new(start);
        assert_eq!(history.next_fetch(start), Some(start));
        let mut record = |seconds| {
            history.record(at(seconds), Requests::default());
            let window = history.span().unwrap().window.as_secs();
            (window, history.next_fetch(at(seconds)))
        };
        assert_eq!(record(0), (0, Some(at(1))));
        assert_eq!(record(1), (1, None));
        assert_eq!(record(16), (15, None));
        assert_eq!(record(18), (17, None));
        assert_eq!(record(31), (13, None));
        assert_eq!(record(200), (0, Some(at(201))));

        history.failed = Some(at(201));
        assert!(history.span().is_none());
        assert_eq!(history.next_fetch(at(202)), None);
        assert_eq!(history.next_fetch(at(206)), Some(at(206)));
    }
}

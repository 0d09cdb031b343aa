//! The state and accounting of a routed request, until its response has ended.

use std::{sync::Arc, time::Instant};

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use tracing::debug;

use super::{rate_limit::Slot, read_ahead::ReadAhead, send::BodyTimer};
use crate::{
    Fault, Rule,
    access_log::Entry,
    backend::{Call, Caller, ResponseConnection},
    downstream::{OpenRequest, Worker},
    refusal::Refusal,
    routing::{Choice, Target},
    stats::RouteStats,
};

/// Counts a request as in flight until dropped, and then returns its connection to the pool.
pub(crate) struct Exchange {
    pub(super) request: OpenRequest,
    pub(super) target: Arc<Target>,
    pub(super) choice: Option<Choice>,
    /// The hash by which the request chooses its endpoint.
    pub(super) hash: Option<u64>,
    pub(super) started: Instant,
    status: Option<StatusCode>,
    pub(super) held: Option<ResponseConnection>,
    pub(super) caller: Caller,
    /// Whether the request is a monitor's that found its Service asleep, which is no error of the route.
    pub(super) is_turned_away: bool,
    pub(super) slot: Option<Slot>,
    pub(super) timer: Option<BodyTimer>,
    pub(super) read_ahead: ReadAhead,
    /// The CORS headers for the response.
    pub(super) cors: Vec<(HeaderName, HeaderValue)>,
    /// The cookies that the authentication server has set.
    pub(super) cookies: Vec<HeaderValue>,
    pub(super) log: Option<Box<Entry>>,
}

impl Exchange {
    pub(super) fn new(
        request: OpenRequest,
        target: Arc<Target>,
        headers: &HeaderMap,
        started: Instant,
        log: Option<Box<Entry>>,
    ) -> Box<Self> {
        let exchange = Box::new(Self {
            choice: target.choose(headers),
            hash: None,
            request,
            target,
            started,
            status: None,
            held: None,
            caller: Caller::default(),
            is_turned_away: false,
            slot: None,
            timer: None,
            read_ahead: ReadAhead::default(),
            cors: Vec::new(),
            cookies: Vec::new(),
            log,
        });
        exchange.stats().update(|counters| counters.in_flight += 1);
        exchange
    }

    pub(super) fn worker(&self) -> &Arc<Worker> {
        &self.request.client().worker
    }

    pub(super) fn rule(&self) -> &Rule {
        &self.target.route.rule
    }

    fn index(&self) -> usize {
        self.choice.map_or(0, |choice| choice.index)
    }

    fn stats(&self) -> &RouteStats {
        &self.target.stats[self.index()]
    }

    /// Returns a call to the chosen backend.
    pub(super) fn call(&self) -> Result<Call<'_>, Refusal> {
        let Choice { index, endpoint } = self.choice.ok_or(Refusal::INVALID_RULE)?;
        let upstream = &self.rule().backends[index].upstream;
        let call = self
            .worker()
            .call(&self.target.groups[index], upstream.tls.as_ref(), upstream.http2);
        Ok(Call {
            connect_timeout: super::send::finite(self.rule().limits.connect).unwrap_or(call.connect_timeout),
            max_head_bytes: self.rule().limits.max_head_bytes(),
            preferred: endpoint,
            hash: self.hash,
            stats: Some(self.stats()),
            ..call
        })
    }

    /// Records the status that the client gets.
    pub(super) fn responded(&mut self, status: StatusCode) {
        self.status = Some(status);
        let now = Instant::now();
        self.stats().update(|counters| {
            counters.record_response(status, self.started, now);
            if status.is_server_error() && !self.is_turned_away {
                counters.record_error(now);
            }
        });
    }

    /// Tells the route's owner why its backend failed.
    pub(super) fn report(&self, fault: Fault) {
        if let Some(choice) = self.choice {
            self.report_for(Some(&self.rule().backends[choice.index].service), fault);
        }
    }

    /// Tells the route's owner why `service` failed, or without one its authentication server, unless that
    /// has been done lately.
    pub(super) fn report_for(&self, service: Option<&str>, fault: Fault) {
        if let Some(sink) = self.worker().proxy.faults.get()
            && self
                .stats()
                .update(|counters| counters.reported.insert(fault, Instant::now()))
        {
            sink.report(&self.target.route, service, fault);
        }
    }

    pub(super) fn sent(&mut self, bytes: u64) {
        if let Some(entry) = &mut self.log {
            entry.bytes += bytes;
        }
    }

    /// Records that the backend broke off the response body.
    pub(super) fn truncated(&self, error: &dyn std::error::Error) {
        debug!(
            route = self.target.route.owner,
            ?error,
            "backend response truncated"
        );
        if !self.status.is_some_and(|status| status.is_server_error()) {
            self.stats()
                .update(|counters| counters.record_error(Instant::now()));
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some(mut entry) = self.log.take() {
            let route = &self.target.route;
            entry.status = self.status.map(|status| status.as_u16());
            entry.route = Some(format!("{}/{}", route.kind.unwrap_or("Ingress"), route.owner));
            entry.service = self
                .choice
                .map(|choice| route.rule.backends[choice.index].service.clone());
            entry.endpoint = entry
                .endpoint
                .or(self.held.as_ref().and_then(ResponseConnection::endpoint));
        }
        if let Some(held) = self.held.take() {
            held.release(&self.worker().pool, &self.target.groups[self.index()]);
        }
        self.stats().update(|counters| {
            counters.in_flight -= 1;
            counters.cancelled += u64::from(self.status.is_none());
        });
    }
}

//! Sends a request with the timeouts and retries of its rule.

use std::{
    pin::Pin,
    task::Context,
    time::{Duration, Instant},
};

use http::{Response, request::Parts};
use http_body::Body as _;
use hyper::body::Incoming;
use tokio::time::{Sleep, sleep};

use super::{Exchange, Facts, buffering};
use crate::{
    Limits, Rule, Timeouts,
    backend::{Call, Caller, RequestBody, ResponseConnection, StageTimeouts, within},
    buffer::Writer,
    headers,
    refusal::Refusal,
};

const MAX_RETRIES: u32 = 10;

pub(super) async fn send(
    exchange: &mut Exchange,
    facts: &Facts,
    head: &mut Parts,
    body: &mut RequestBody,
) -> Result<Response<Incoming>, Refusal> {
    let is_grpc = !facts.is_upgrade && headers::is_grpc(&head.headers);
    // A request to an HTTP/2 backend may be a stream that waits for the response. An upgrade has no body.
    let is_buffered =
        exchange.rule().limits.buffers_body && !body.is_end_stream() && !is_grpc && !exchange.call()?.http2;
    if is_buffered {
        exchange
            .request
            .reserve_memory(Writer::memory_for(body.size_hint().exact()))?;
    }
    let rule = exchange.rule();
    let mut call = exchange.call()?;
    call.spares_backend = is_grpc && !call.http2;
    call.http2 = is_grpc || call.http2 && !facts.is_upgrade;
    call.timeouts = stage_timeouts(&rule.limits, exchange.worker().timeouts(), is_grpc);
    call.limit = finite(rule.limits.attempt);
    let mut caller = facts.caller(call.group, head);
    if is_buffered {
        // The future is boxed to keep that of other requests small.
        Box::pin(buffering::buffer(
            exchange,
            facts,
            head,
            body,
            call.timeouts.client,
        ))
        .await?;
    }
    call.adapt(head)?;
    let ((response, held), deadline) =
        if rule.retry.is_some() || rule.limits.request.or(rule.limits.attempt).is_some() {
            // The future is boxed to keep that of requests without retries or deadlines small.
            Box::pin(attempts(&call, rule, head, body, exchange.started, &mut caller)).await?
        } else {
            // The time that authentication and buffering took does not count against the backend.
            let now = if rule.guards.is_some() || is_buffered {
                Instant::now()
            } else {
                exchange.started
            };
            (call.send(head, body, now, &mut caller).await?, None)
        };
    exchange.timer = BodyTimer::new(deadline, finite(rule.limits.read));
    exchange.held = Some(held);
    exchange.caller = caller;
    Ok(response)
}

/// Treats a zero timeout as no timeout.
pub(super) fn finite(limit: Option<Duration>) -> Option<Duration> {
    limit.filter(|limit| !limit.is_zero())
}

/// Returns the stage timeouts of a request. gRPC gets no default response timeout: its server may hold the
/// headers until the first message, and its client enforces the call's own deadline.
fn stage_timeouts(limits: &Limits, timeouts: &Timeouts, is_grpc: bool) -> StageTimeouts {
    let has_own = is_grpc || limits.request.or(limits.attempt).is_some();
    let read = finite(limits.read.or((!has_own).then_some(timeouts.response_header)));
    let client = finite(Some(timeouts.response_header)).unwrap_or(timeouts.idle);
    StageTimeouts {
        client: if is_grpc { read } else { read.max(Some(client)) },
        send: finite(limits.send.or(read)),
        read,
    }
}

/// Returns the last attempt's response, and the deadline for its body. Only the timeout of the whole request
/// includes a hold.
async fn attempts(
    call: &Call<'_>,
    rule: &Rule,
    head: &mut Parts,
    body: &mut RequestBody,
    started: Instant,
    caller: &mut Caller,
) -> Result<((Response<Incoming>, ResponseConnection), Option<Instant>), Refusal> {
    let end = finite(rule.limits.request).map(|limit| started + limit);
    let mut retries = 0;
    loop {
        let retry = rule
            .retry
            .as_ref()
            .filter(|retry| retries < retry.attempts.min(MAX_RETRIES) && body.is_end_stream());
        let next = retry.map(|retry| (retry, head.clone()));
        let outcome = within(end, call.send(head, body, Instant::now(), caller))
            .await
            .flatten();
        let next = next.filter(|(retry, copy)| {
            let has_failed = match &outcome {
                Ok((response, _)) => retry.codes.contains(&response.status()),
                Err(Refusal::Asleep | Refusal::WakeFailed | Refusal::WakeTimeout) => false,
                Err(_) => copy.method.is_idempotent(),
            };
            has_failed && end.is_none_or(|end| Instant::now() + retry.backoff < end)
        });
        let Some((retry, copy)) = next else {
            let (response, held) = outcome?;
            let deadline = held.deadline.into_iter().chain(end).min();
            return Ok(((response, held), deadline));
        };
        drop(outcome);
        sleep(retry.backoff).await;
        call.count_retry();
        *head = copy;
        retries += 1;
    }
}

/// The timeouts of a response body.
pub(super) struct BodyTimer {
    deadline: Option<Instant>,
    /// How long the backend may be silent. The time that the client takes does not count.
    read: Option<Duration>,
    is_waiting: bool,
    sleep: Pin<Box<Sleep>>,
}

impl BodyTimer {
    fn new(deadline: Option<Instant>, read: Option<Duration>) -> Option<Self> {
        (deadline.is_some() || read.is_some()).then(|| Self {
            deadline,
            read,
            is_waiting: false,
            sleep: Box::pin(sleep(Duration::ZERO)),
        })
    }

    /// Whether the body has timed out. Call it after each poll of the body, with whether that poll was ready.
    pub fn has_expired(&mut self, cx: &mut Context<'_>, was_ready: bool) -> bool {
        let was_waiting = std::mem::replace(&mut self.is_waiting, !was_ready);
        if was_ready {
            return self.deadline.is_some_and(|deadline| deadline <= Instant::now());
        }
        if !was_waiting
            && let Some(wake) = self
                .read
                .map(|read| Instant::now() + read)
                .into_iter()
                .chain(self.deadline)
                .min()
        {
            self.sleep.as_mut().reset(wake.into());
        }
        self.sleep.as_mut().poll(cx).is_ready()
    }
}

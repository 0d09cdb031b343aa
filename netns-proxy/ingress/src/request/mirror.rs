//! Mirroring of requests. A slow or broken mirror loses copies, and never affects the request.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use http::request::Parts;
use skiff_socket::budget::{Holder, Pool};
use skiff_tasks::shares::{Limiter, Limits};
use tokio::time::timeout;

use super::{Exchange, Facts, external_auth::fetch};
use crate::{Filter, backend::RequestBody, headers};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Limits the copies in flight, each of which has a bounded buffer.
static COPIES: LazyLock<Limiter> = LazyLock::new(|| {
    Limiter::new(Limits {
        total: 384,
        per_tenant: 256,
    })
});

pub(super) fn start(exchange: &Exchange, facts: &Facts, head: &Parts, body: &mut RequestBody) {
    let budget = exchange.worker().proxy.config.budget;
    for filter in exchange.target.filters(exchange.choice) {
        if let Filter::Mirror(mirror) = filter
            && !facts.is_upgrade
            && rand::random::<f64>() < mirror.fraction
            && let Some(group) = exchange.target.side_group(&mirror.upstream).cloned()
            && let Some(turn) = COPIES.try_acquire(exchange.target.route.namespace())
            && let Ok(descriptor) = budget.take(Pool::Cache, Holder::Process, 1)
        {
            let worker = Arc::clone(exchange.worker());
            let upstream = mirror.upstream.clone();
            let caller = facts.caller(&group, head);
            let head = head.clone();
            let body = body.copy();
            tokio::spawn(async move {
                let _permits = (turn, descriptor);
                let mut call = worker.call(&group, upstream.tls.as_ref(), upstream.http2);
                call.http2 |= headers::is_grpc(&head.headers);
                // A copy that is cut off is no fault of the mirror.
                call.spares_backend = true;
                // The outcome of a mirrored request affects no client.
                let _ = timeout(TIMEOUT, fetch(&call, head, body, caller)).await;
            });
        }
    }
}

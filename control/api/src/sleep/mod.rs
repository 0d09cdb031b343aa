//! The servers' exchanges with nodes about Services that sleep: demands come in, and questions about activity
//! go out.
//!
//! For a demand, the server waits for a read barrier. It then checks the monitors, the client's egress
//! policies, and the ingress policies of the recorded pods. If the client may connect, the server writes
//! Waking and restores the replicas, without the leader. Any node can wake any Service, and keep any awake.

mod activity;
mod policy;

use std::time::Duration;

use http::{Method, Response};
use serde_json::Value;
use skiff_auth::User;
use skiff_formats::json::text;
use skiff_protocol::sleep::{Demand, DemandResponse, Reason, Settings};
use skiff_resources::validate::names;
use skiff_sleep_plan::{RECORD, Record, Transition, on_demand};

use crate::{
    dialer::{Backend, resolve},
    registry::{Registry, RequestContext},
    request::{Call, body},
    response::{self, Body},
    status::Status,
    storage::{
        meta,
        sleep::{annotation, condition},
    },
};
use policy::Client;

const MAX_DEMAND_BYTES: usize = 1024;
/// The most attempts of a wake that loses to other writers. The node repeats its demand anyway.
const ATTEMPTS: usize = 8;
/// How long a wake waits for its replicas to be admitted and stored. A node cancels its demand after three
/// seconds.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(1);
const PROXY_INTERVAL: Duration = Duration::from_millis(100);

/// Answers a node's [`Demand`].
pub(crate) async fn answer(registry: &Registry, mut call: Call) -> Result<Response<Body>, Status> {
    let Some(node) = call.user.node() else {
        return Err(Status::denied("only nodes may wake Services"));
    };
    if call.request.method() != Method::POST {
        return Err(Status::method_not_allowed());
    }
    call.request.body_mut().limit = MAX_DEMAND_BYTES;
    let demand: Demand = serde_json::from_slice(&body::read(call.request.into_body()).await?)
        .map_err(|error| Status::bad_request(format!("invalid demand: {error}")))?;
    if [&demand.namespace, &demand.name]
        .iter()
        .any(|name| !names::dns1123_label(name).is_empty())
    {
        return Err(Status::bad_request("invalid demand: not the name of a Service"));
    }
    let client = demand.client.map(|address| Client {
        node,
        address: address.to_canonical(),
        port: demand.port,
    });
    response::json(&wake(registry, &demand.namespace, &demand.name, client).await?)
}

async fn wake(
    registry: &Registry,
    namespace: &str,
    name: &str,
    client: Option<Client<'_>>,
) -> Result<DemandResponse, Status> {
    for _ in 0..ATTEMPTS {
        registry.fresh(None).await?;
        let Some(service) = registry.try_peek("", "services", namespace, name)? else {
            return Ok(DemandResponse::Unavailable {
                message: "the Service does not exist".into(),
            });
        };
        // A Service without a condition has just opted in or out, and there is nothing to wake.
        let Some(state) = condition(&service) else { break };
        let reason = Reason::parse(text(state, "reason"));
        if matches!(
            reason,
            Some(Reason::WakeFailed | Reason::Stopped | Reason::Unsupported)
        ) {
            return Ok(DemandResponse::Unavailable {
                message: text(state, "message").into(),
            });
        }
        // An invalid record names nothing to wake. The policies are then checked against the running pods.
        let record = annotation(&service, RECORD).and_then(|json| serde_json::from_str::<Record>(json).ok());
        if let Some(client) = client
            && let Some(response) = policy::objection(registry, &service, record.as_ref(), client)?
        {
            return Ok(response);
        }
        let Some((reason, record)) = reason.zip(record) else {
            break;
        };
        let since = text(state, "lastTransitionTime").parse().unwrap_or_default();
        let elapsed = jiff::Timestamp::now()
            .duration_since(since)
            .try_into()
            .unwrap_or_default();
        let Some(step) = on_demand(reason, record.withdrawal.is_some(), elapsed) else {
            break;
        };
        let revision = text(&service, "metadata.resourceVersion")
            .parse()
            .map_err(Status::internal)?;
        let transition = step.transition(name, revision, Some(record), None);
        match commit(registry, namespace, transition).await {
            Err(status) if status.code == 409 => {}
            done => return done,
        }
    }
    Ok(DemandResponse::Hold)
}

/// Commits a wake under the sleep controller's name, so that admission sees one user whether this server or
/// the controller restores the replicas.
///
/// If the replicas cannot be restored in time, the Service still becomes Waking. The controller then retries,
/// and records a failure in an event.
async fn commit(
    registry: &Registry,
    namespace: &str,
    mut transition: Transition,
) -> Result<DemandResponse, Status> {
    let user = User::authenticated(
        "system:serviceaccount:kube-system:sleep-controller",
        &["system:serviceaccounts", "system:serviceaccounts:kube-system"],
    );
    let ctx = RequestContext::internal(user, "kube-controller-manager");
    let mut response = DemandResponse::Hold;
    if !transition.restore.is_empty() {
        let restoring = registry.commit_sleep(&ctx, namespace, &transition);
        match tokio::time::timeout(RESTORE_TIMEOUT, restoring).await {
            Ok(Ok(_)) => return Ok(response),
            Ok(Err(status)) if status.code == 409 => return Err(status),
            Ok(Err(status)) if status.code < 500 => {
                response = DemandResponse::Unavailable {
                    message: status.message,
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, namespace, "restoring replicas for a wake failed"),
            Err(_) => tracing::debug!(namespace, "restoring replicas for a wake timed out"),
        }
        transition.restore.clear();
    }
    registry.commit_sleep(&ctx, namespace, &transition).await?;
    Ok(response)
}

/// Returns a ready pod for `services/proxy`. Wakes a sleeping Service, and waits up to its wake timeout.
pub(crate) async fn endpoint(
    registry: &Registry,
    service: &Value,
    port_name: &str,
) -> Result<Backend, Status> {
    let deadline =
        tokio::time::Instant::now() + Settings::parse(|key| annotation(service, key)).0.wake_timeout;
    let has_port = skiff_formats::json::list(service, "spec.ports")
        .iter()
        .any(|port| text(port, "name") == port_name);
    loop {
        let found = resolve::endpoint(registry, service, port_name, resolve::Reach::Pods);
        let may_wake = has_port && condition(service).is_some();
        if found.is_ok() || !may_wake || tokio::time::Instant::now() >= deadline {
            return found;
        }
        let response = wake(registry, meta::namespace(service), meta::name(service), None).await?;
        if response != DemandResponse::Hold {
            return found;
        }
        tokio::time::sleep(PROXY_INTERVAL).await;
    }
}

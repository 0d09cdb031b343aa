//! The node's lease. It is renewed on the thread of the API connection, ahead of all work on pods.

use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::{
    api::{coordination::v1::Lease, core::v1::Node},
    apimachinery::pkg::apis::meta::v1::MicroTime,
};
use kube::{
    Api, Client, Resource as _,
    api::{Patch, PatchParams, PostParams},
};
use serde_json::json;
use tokio::{runtime::Handle, time::Instant};
use tracing::warn;

/// The renewal interval and the duration of the lease. Source: Kubernetes, "Nodes", heartbeats.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const LEASE_SECONDS: i32 = 40;
/// Namespace of node leases.
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The agent counts as hung when a task has waited this long for one of its threads.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// Renews the lease of the node `name`, and calls `on_tick` before each attempt. The renewals pause while the
/// runtime `agent` hangs, because the node then runs no new pod and must not stay Ready.
#[tracing::instrument(name = "lease", skip_all)]
pub(super) async fn keep(client: Client, name: String, agent: Handle, on_tick: impl Fn()) {
    let ping_agent = || (agent.spawn(async {}), Instant::now());
    let (mut ping, mut pinged_at) = ping_agent();
    let mut ticks = tokio::time::interval(RENEW_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut owned = false;
    let mut is_failing = false;
    loop {
        ticks.tick().await;
        if ping.is_finished() {
            (ping, pinged_at) = ping_agent();
        } else if pinged_at.elapsed() >= HANG_TIMEOUT {
            warn!("the agent's threads are stuck, so the node lease is not renewed");
            continue;
        }
        on_tick();
        // The client retries a 429 or 503 by itself, with pauses that grow beyond the node's grace period.
        let renewed = tokio::time::timeout(RENEW_INTERVAL, renew(&client, &name, &mut owned)).await;
        if let Err(error) = renewed.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            warn!(error = format!("{error:#}"), "failed to renew the node lease");
            owned = false;
            is_failing = true;
            // The namespace may be seconds away on a new cluster; heartbeats must not wait a whole period.
            ticks.reset_after(skiff_support::backoff::jittered(Duration::from_secs(2)));
        } else if std::mem::take(&mut is_failing) {
            // After an outage, all nodes would otherwise keep renewing in the same second.
            ticks.reset_after(RENEW_INTERVAL.mul_f64(rand::random()));
        }
    }
}

/// Renews the lease, creating it if needed. The Node owns it, so that both are deleted together. On a new
/// cluster the lease may precede the Node, and gets its owner later.
async fn renew(client: &Client, name: &str, owned: &mut bool) -> anyhow::Result<()> {
    let api: Api<Lease> = Api::namespaced(client.clone(), LEASE_NAMESPACE);
    let now = MicroTime(Timestamp::now());
    let mut body =
        json!({"spec": {"holderIdentity": name, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": now}});
    let mut node = None;
    let mut exists = true;
    if !*owned {
        let nodes: Api<Node> = Api::all(client.clone());
        node = nodes.get_opt(name).await.context("get the Node")?;
        exists = api.get_opt(name).await.context("get the lease")?.is_some();
    }
    if let Some(node) = &node {
        body["metadata"]["ownerReferences"] = json!([node.owner_ref(&())]);
    }
    if exists {
        api.patch(name, &PatchParams::default(), &Patch::Merge(body))
            .await
            .context("patch the lease")?;
    } else {
        body["metadata"]["name"] = name.into();
        api.create(&PostParams::default(), &serde_json::from_value(body)?)
            .await
            .context("create the lease")?;
    }
    *owned |= node.is_some();
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
    };

    use kube::client::Body;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_agent_keeps_its_lease_and_a_hung_one_does_not() {
        let renewals = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&renewals);
        let server = tower::service_fn(move |request: http::Request<Body>| {
            counter.fetch_add(usize::from(request.method() == "PATCH"), Ordering::Relaxed);
            let object = Body::from(br#"{"metadata": {}}"#.to_vec());
            async { Ok::<_, Infallible>(http::Response::new(object)) }
        });
        // Nothing drives this runtime until the test does.
        let agent = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let client = Client::new(server, "default");
        tokio::spawn(keep(client, "node".into(), agent.handle().clone(), || ()));

        sleep(HANG_TIMEOUT - RENEW_INTERVAL / 2).await;
        assert_eq!(renewals.load(Ordering::Relaxed), 3);
        sleep(10 * RENEW_INTERVAL).await;
        assert_eq!(renewals.load(Ordering::Relaxed), 3);

        let recover = move || agent.block_on(agent.spawn(async {}));
        tokio::task::spawn_blocking(recover).await.unwrap().unwrap();
        sleep(RENEW_INTERVAL).await;
        assert_eq!(renewals.load(Ordering::Relaxed), 4);
    }
}

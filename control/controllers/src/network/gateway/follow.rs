//! Feeds the resolver from the store. Unlike a controller, this runs on every server, because each serves its
//! own nodes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, stream};
use jiff::Timestamp;
use skiff_gateway::{Kind, Resolution, Resolver};
use skiff_protocol::ports::NodePortRange;
use tokio::sync::watch;

use super::{decode, installed_kinds, resource};
use crate::{
    Api, WatchEvent,
    machinery::{events::report_undecodable, seconds},
};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The pause after a panic, during which nodes keep their configuration.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// The most batches of events that share a resolution.
const MAX_BATCHES: usize = 64;

type Output = watch::Sender<Option<Arc<Resolution>>>;

/// Publishes the resolution of the Gateway API's objects until the future is dropped. Watches nothing while
/// the CRDs are absent.
#[tracing::instrument(name = "gateway_resolver", skip_all)]
pub async fn resolve_gateways(api: Arc<dyn Api>, has_pool: bool, node_ports: NodePortRange, output: Output) {
    // A member that is still catching up must not tell nodes that their routes are gone.
    while api
        .get(resource(Kind::Namespace), "", "kube-system")
        .await
        .is_err()
    {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let mut kind_changes = api.kind_changes();
    loop {
        let kinds = installed_kinds(&*api);
        let changed =
            async { while kind_changes.next().await.is_some() && installed_kinds(&*api) == kinds {} };
        let resolver = Resolver::new(has_pool, output.borrow().as_deref()).with_node_ports(node_ports);
        tokio::select! {
            () = changed => {}
            () = follow(&api, &kinds, resolver, &output) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Watches `kinds` and publishes their resolutions. Returns when a watch has fallen behind, so that
/// everything must be listed again.
async fn follow(api: &Arc<dyn Api>, kinds: &BTreeSet<Kind>, mut resolver: Resolver, output: &Output) {
    if kinds.is_empty() {
        output.send_replace(Some(Arc::new(resolver.resolve(""))));
        return std::future::pending().await;
    }
    let watch = |kind: Kind| {
        let wanted: fn(&str) -> bool = match kind {
            Kind::ConfigMap => |json| json.contains(r#""ca.crt":"#),
            _ => |_| true,
        };
        api.watch(resource(kind), wanted)
            .map(move |events| (kind, events))
            .boxed()
    };
    let mut batches = stream::select_all(kinds.iter().copied().map(watch)).ready_chunks(MAX_BATCHES);
    let mut unlisted = kinds.clone();
    let mut objects = Vec::new();
    let mut is_first = true;
    loop {
        // While the resolver has regular expressions left to check, the loop does not wait for events.
        let next = if resolver.is_preparing() {
            batches.next().now_or_never().unwrap_or(Some(Vec::new()))
        } else {
            batches.next().await
        };
        let Some(batches) = next else { return };
        for (kind, events) in batches {
            for event in events {
                match event {
                    WatchEvent::Listing if unlisted.contains(&kind) => {}
                    WatchEvent::Listing => return,
                    WatchEvent::Applied(json) => objects.push((kind, json, true)),
                    WatchEvent::Deleted(json) => objects.push((kind, json, false)),
                    WatchEvent::Synced => {
                        unlisted.remove(&kind);
                    }
                }
            }
        }
        if objects.is_empty() && !is_first && !resolver.is_preparing() {
            continue;
        }
        let objects = std::mem::take(&mut objects);
        let is_listed = unlisted.is_empty();
        let api = api.clone();
        let work = tokio::task::spawn_blocking(move || {
            for (kind, json, exists) in objects {
                if let Some(skipped) = decode::set(&mut resolver, kind, json, exists) {
                    report_undecodable(&api, skipped);
                }
            }
            resolver.prepare();
            let is_due = is_listed && (is_first || resolver.has_changes());
            let now = seconds(Timestamp::now()).0.to_string();
            let resolution = if is_due {
                Some(resolver.resolve(&now))
            } else {
                None
            };
            (resolution, resolver)
        });
        let Ok((resolution, returned)) = work.await else {
            tracing::error!("resolving Gateways panicked and will be retried");
            tokio::time::sleep(RESTART_DELAY).await;
            return;
        };
        resolver = returned;
        if let Some(resolution) = resolution {
            is_first = false;
            output.send_replace(Some(Arc::new(resolution)));
        }
    }
}

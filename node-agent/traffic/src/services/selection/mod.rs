//! Decides which Services' endpoints this node follows: in a small cluster all, and in a large one those that
//! it uses.
//!
//! ```text
//! deferred ─ a client asks, or a listener needs it ─► selected ─ its slices arrive ─► applied ─► clients released
//! ```
//! A Service stays selected until it is deleted, because the kernel's forwarding hides whether it is still
//! used.

mod requests;
mod saved;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::BoxStream};
use k8s_openapi::api::core::v1::Service;
use skiff_netns_proxy::{Fetch, Proxy, dns::AddressFetcher};
use skiff_node_client::endpoints::{self, Interest, LARGE_CLUSTER, Update};
use skiff_objects::ServiceFacts as _;
use skiff_protocol::endpoints::node_key;
use tokio::sync::watch;
use tracing::info;

use self::requests::ClientRequests;
use super::{ServiceCache, Table, convert};
use crate::{context::Context, pod_network, sleep};

/// How long clients wait for the HTTP proxy to apply new endpoints.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Selection {
    context: Arc<Context>,
    table: Arc<Table>,
    node_count: watch::Receiver<u32>,
    /// Whether the cluster is large enough to follow endpoints on demand; `None` until the Nodes are listed.
    is_large: Option<bool>,
    /// The selected Services, and perhaps this node's key.
    selected: watch::Sender<Interest>,
    /// The keys of `selected`, and those of the addresses that clients have asked about.
    interest: watch::Sender<Interest>,
    /// The slices of `interest`. The stream is not polled before the first selection.
    updates: BoxStream<'static, Update>,
    has_selected: bool,
    /// Whether an earlier agent has left its pod network.
    has_predecessor: bool,
    requests: Arc<ClientRequests>,
    was_asked: bool,
}

impl Selection {
    /// Creates an empty selection. Call it before the pod network starts and the Nodes are watched.
    pub fn new(context: &Arc<Context>, table: &Arc<Table>) -> Self {
        let [selected, interest] = [Interest::All, Interest::All].map(watch::Sender::new);
        context.tasks.spawn_until_stop(saved::keep(
            context.config.run_dir.join(saved::FILE),
            selected.subscribe(),
        ));
        Self {
            context: Arc::clone(context),
            table: Arc::clone(table),
            node_count: context.node.node_count.subscribe(),
            is_large: None,
            updates: endpoints::follow(context.node.client.clone(), interest.subscribe()),
            selected,
            interest,
            has_selected: false,
            // If this cannot be told, all Services are followed, because any of them may be in use.
            has_predecessor: skiff_pod_network::mount_point(&pod_network::dir(&context.config))
                .try_exists()
                .unwrap_or(true),
            requests: Arc::default(),
            was_asked: false,
        }
    }

    /// Waits for slices, or for a reason to [select](Self::select) again. Cancel-safe.
    pub async fn next(&mut self) -> Option<Update> {
        tokio::select! {
            update = self.updates.next(), if self.has_selected => return update,
            () = self.requests.arrived.notified() => self.was_asked = true,
            Ok(()) = self.node_count.changed() => {
                let large = self.context.config.on_demand_endpoints.unwrap_or(LARGE_CLUSTER);
                // A cluster that hovers around the limit does not switch back and forth.
                let limit = if self.is_large == Some(true) { large / 2 } else { large };
                self.is_large = Some(*self.node_count.borrow() >= limit);
            }
        }
        None
    }

    /// Updates the selection for the `dirty` Services and for clients' requests, and marks the newly selected
    /// ones as dirty.
    pub fn select(&mut self, cache: &ServiceCache, dirty: &mut BTreeSet<String>, needs_all_names: bool) {
        let is_large = match self.is_large {
            Some(is_large) if cache.services_listed => is_large,
            _ => return,
        };
        let is_first = !self.has_selected;
        self.has_selected = true;
        let old = self.selected.borrow().clone();
        let mut keys = match &old {
            Interest::All if !is_large && !is_first => return,
            _ if !is_large => {
                dirty.extend(cache.deferred.keys().cloned());
                self.selected.send_replace(Interest::All);
                self.interest.send_replace(Interest::All);
                return;
            }
            Interest::Only(keys) => Arc::clone(keys),
            Interest::All => {
                info!("following endpoints on demand");
                Arc::new(self.initial_keys(cache, is_first))
            }
        };

        let mut needed = std::mem::take(&mut *self.requests.services.lock());
        let is = |name: &str, test: fn(&Service) -> bool| {
            cache.services.get(name).is_some_and(|service| test(service))
        };
        needed.extend(dirty.iter().filter(|name| is(name, is_always_needed)).cloned());
        if needs_all_names || self.requests.addresses.lock().len() == requests::MAX_ADDRESSES {
            let candidates = cache.deferred.keys().chain(&*dirty);
            needed.extend(candidates.filter(|name| is(name, Service::is_headless)).cloned());
        }
        for (subscription, gets_udp) in self.table.subscriptions() {
            let routed = subscription.wanted.lock();
            // The relay admits other nodes' requests only to backends that it knows.
            if !routed.is_empty() {
                let own = node_key(&self.context.node.name);
                if !keys.contains(&own) {
                    Arc::make_mut(&mut keys).insert(own);
                }
            }
            // A UDP route has no gate, and a draining agent passes requests on by the cluster address.
            let cannot_wait = |name: &&String| {
                gets_udp && is(name, has_udp)
                    || is(name, Service::is_headless)
                    || is(name, convert::is_for_another_proxy)
            };
            needed.extend(routed.iter().filter(cannot_wait).cloned());
        }
        for name in needed {
            if !keys.contains(&name) {
                Arc::make_mut(&mut keys).insert(name.clone());
                dirty.insert(name);
            }
        }
        for name in dirty.iter().filter(|name| !cache.services.contains_key(*name)) {
            if keys.contains(name) {
                Arc::make_mut(&mut keys).remove(name);
            }
        }
        let new = Interest::Only(Arc::clone(&keys));
        let has_changed = new != old;
        if has_changed {
            self.selected.send_replace(new);
        }
        if std::mem::take(&mut self.was_asked) || has_changed {
            for key in self.requests.addresses.lock().keys() {
                Arc::make_mut(&mut keys).insert(key.clone());
            }
            self.interest.send_replace(Interest::Only(keys));
        }
    }

    /// Returns the previous agent's keys, or all Services if this node has followed all: any of them may be
    /// in use.
    fn initial_keys(&self, cache: &ServiceCache, is_first: bool) -> BTreeSet<String> {
        let saved = saved::load(&self.context.config.run_dir.join(saved::FILE));
        if !is_first || saved.is_none() && self.has_predecessor {
            return cache.services.keys().cloned().collect();
        }
        let mut keys = saved.unwrap_or_default();
        let own = node_key(&self.context.node.name);
        keys.retain(|key| *key == own || cache.services.contains_key(key));
        keys
    }

    /// Defers a Service, or ends its deferral. Call it before any proxy gets the Service's slices. Returns
    /// the request whose endpoints have arrived, for [`Self::release`].
    pub fn prepare(&self, cache: &mut ServiceCache, proxy: &Proxy, name: &str) -> Option<Arc<Fetch>> {
        if !cache.services.contains_key(name) || cache.covers(name) && self.selected.borrow().has(name) {
            if let Some((fetch, _)) = cache.deferred.remove(name) {
                fetch.arrive();
                return Some(fetch);
            }
        } else if !cache.deferred.contains_key(name) {
            let fetch = self.requests.service(name.to_owned());
            let gate = proxy.gate(name);
            gate.defer(Arc::clone(&fetch));
            cache.deferred.insert(name.to_owned(), (fetch, gate));
        }
        None
    }

    /// Releases the clients that wait for the names of addresses. Call it once DNS has the cache's state.
    pub fn release_addresses(&self, cache: &ServiceCache) {
        for (key, fetch) in &*self.requests.addresses.lock() {
            if !fetch.is_released() && cache.covers(key) {
                fetch.release();
            }
        }
    }

    /// Releases the clients of Services. Call it once the Service proxy and DNS have the endpoints that have
    /// `arrived`, and the subscriptions have published them.
    pub fn release(&self, arrived: Vec<Arc<Fetch>>) {
        if !arrived.is_empty() {
            let table = Arc::clone(&self.table);
            // The wait runs in a task, because the controllers of routes may be waiting for the Service loop.
            tokio::spawn(async move {
                let _ = tokio::time::timeout(ROUTES_TIMEOUT, table.routes_applied()).await;
                for fetch in &arrived {
                    fetch.release();
                }
            });
        }
    }

    /// Returns the function by which DNS asks for the endpoints at the address of a pod or node.
    pub fn address_fetcher(&self) -> AddressFetcher {
        let requests = Arc::clone(&self.requests);
        let network = self.context.network_now().as_ref().map_or_default(Arc::downgrade);
        Box::new(move |address, is_node| {
            let may_be_endpoint = is_node || network.upgrade()?.is_pod_address(address);
            if may_be_endpoint {
                requests.address(address)
            } else {
                None
            }
        })
    }
}

/// Whether every node needs a Service's endpoints before any client comes.
fn is_always_needed(service: &Service) -> bool {
    let spec = match &service.spec {
        Some(spec) if !service.is_external_name() => spec,
        _ => return false,
    };
    // The endpoints of an exposed Service decide which nodes bind, announce and report healthy.
    service.is_load_balancer()
        || convert::has_external_addresses(service)
        // Every node must acknowledge the withdrawal of a sleeping Service's endpoints.
        || sleep::settings(service).is_some()
        // Slices that another controller writes may lack the node names and the label by which a server finds
        // them.
        || spec.selector.as_ref().is_none_or(|selector| selector.is_empty())
}

fn has_udp(service: &Service) -> bool {
    convert::service_ports(service).any(|port| port.protocol.as_deref() == Some("UDP"))
}

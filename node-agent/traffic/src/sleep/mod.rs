//! The node's part in scale to zero. The node decides nothing: it counts clients, and holds those that find
//! no backend.
//!
//! A *gate* holds the clients of one Service. A *demand* asks a server to wake a Service. A *withdrawal* is
//! the removal of a Service's endpoints before it sleeps, and has an id that every node acknowledges.
//!
//! ```text
//! Services ─► Sleepers ─► Gate (netns-proxy) ─┬─► demands ──► any server
//!                                             └─► activity ◄─ the leader
//! ```

pub(crate) mod activity;
pub(crate) mod demands;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use kube::ResourceExt as _;
use parking_lot::Mutex;
use skiff_netns_proxy::{
    Proxy,
    hold::{self, ActivityGuard, Gate, Via},
};
use skiff_protocol::sleep::{CONDITION, FOOTPRINT, Reason, Settings, WITHDRAWAL};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until},
};

/// How long the EndpointSlices may lag behind their Service.
const SLICE_LAG: Duration = Duration::from_secs(10);

/// Returns the reason of a Service's condition, such as `Asleep`.
pub(crate) fn state(service: &Service) -> Option<&str> {
    let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
    Some(&conditions.find(|condition| condition.type_ == CONDITION)?.reason)
}

/// Whether a Service's endpoints are or were withdrawn for sleep.
pub(crate) fn has_slept(service: &Service, slices: &[&EndpointSlice]) -> bool {
    service.annotations().contains_key(FOOTPRINT)
        || expects_endpoints(service)
        || slices
            .iter()
            .any(|slice| slice.annotations().contains_key(WITHDRAWAL))
}

/// Returns the settings of a Service that may sleep. One that loses its annotation keeps the condition until
/// it has woken.
pub(crate) fn settings(service: &Service) -> Option<Settings> {
    // Invalid values are ignored here, because the server reports them.
    let (settings, _) = Settings::parse(|key| service.annotations().get(key).map(String::as_str));
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let may_sleep = match state(service) {
        Some(state) => state != Reason::Unsupported.as_str(),
        // The server has not written the condition yet.
        None => {
            settings.sleep_after.is_some()
                && ports.all(|port| port.protocol.as_deref().is_none_or(|name| name == "TCP"))
        }
    };
    may_sleep.then_some(settings)
}

/// The Services that may sleep.
#[derive(Debug, Default)]
pub(crate) struct Sleepers {
    /// The Services by `namespace/name`.
    services: watch::Sender<BTreeMap<String, Sleeper>>,
    /// The namespace and addresses of each local pod, by UID.
    pods: Mutex<HashMap<String, (String, Vec<IpAddr>)>>,
    /// Wakes the Service loop when a pod of an excluded namespace comes or goes, or an opt-out is over.
    pub outdated: Arc<Notify>,
}

#[derive(Debug)]
struct Sleeper {
    uid: String,
    gate: Arc<Gate>,
    monitor_namespaces: Vec<String>,
    /// The pod's name and the port of each endpoint. They are kept during a withdrawal, when the pods still
    /// run.
    targets: Vec<(String, i32)>,
    /// The withdrawal that the Service proxy has applied, and the HTTP proxy's controllers have been sent.
    withdrawal: Option<String>,
    /// Whether the Service was draining, asleep or waking when it was last prepared.
    expects_endpoints: bool,
    /// For a Service that has opted out of sleep meanwhile, the time until which its gate holds clients. A
    /// ready endpoint ends that sooner.
    leaves_at: Option<Instant>,
}

impl Sleeper {
    fn has_left(&self) -> bool {
        self.leaves_at.is_some_and(|end| end <= Instant::now())
    }
}

impl Sleepers {
    /// Configures a Service's gate. Call it before any proxy gets these slices.
    pub fn prepare(&self, proxy: &Proxy, name: &str, service: Option<&Service>, slices: &[&EndpointSlice]) {
        let wanted = service.and_then(|service| settings(service).zip(service.uid()));
        self.services.send_modify(|services| {
            if let (Some(old), Some(service), None) = (services.get_mut(name), service, &wanted)
                && old.expects_endpoints
                && service.metadata.uid.as_ref() == Some(&old.uid)
                && !old.has_left()
            {
                if old.leaves_at.is_none() {
                    let end = Instant::now() + SLICE_LAG;
                    let outdated = Arc::clone(&self.outdated);
                    tokio::spawn(async move {
                        sleep_until(end).await;
                        outdated.notify_one();
                    });
                    old.leaves_at = Some(end);
                }
                return;
            }
            let mut old = services.remove(name);
            if let Some(gone) = old.take_if(|old| wanted.as_ref().is_none_or(|(_, uid)| *uid != old.uid)) {
                gone.gate.configure(None);
            }
            let Some((settings, uid)) = wanted else { return };
            let monitors = settings.monitors;
            let gate = proxy.gate(name);
            let mut excluded = monitors.sources;
            for (namespace, addresses) in self.pods.lock().values() {
                if monitors.namespaces.contains(namespace) {
                    excluded.extend(addresses.iter().copied().map(ipnet::IpNet::from));
                }
            }
            excluded.sort_unstable();
            gate.configure(Some(hold::Settings {
                timeout: settings.wake_timeout,
                excluded,
            }));
            let (targets, withdrawal) = match old.zip(withdrawal(slices)) {
                Some((old, id)) => (old.targets, old.withdrawal.filter(|applied| applied == id)),
                None => (slices.iter().copied().flat_map(targets).collect(), None),
            };
            let sleeper = Sleeper {
                uid,
                gate,
                monitor_namespaces: monitors.namespaces,
                targets,
                withdrawal,
                expects_endpoints: service.is_some_and(expects_endpoints),
                leaves_at: None,
            };
            services.insert(name.to_owned(), sleeper);
        });
    }

    /// Records that the Service proxy has these slices, and that the subscriptions have published them.
    pub fn note_applied(&self, name: &str, slices: &[&EndpointSlice]) {
        self.services.send_modify(|services| {
            if let Some(sleeper) = services.get_mut(name) {
                sleeper.withdrawal = withdrawal(slices).cloned();
                if sleeper.leaves_at.is_some() && has_ready_endpoint(slices) {
                    sleeper.gate.configure(None);
                    services.remove(name);
                }
            }
        });
    }

    /// Records the addresses of a local pod, or that it has none left.
    pub fn note_pod(&self, uid: &str, namespace: &str, addresses: Option<Vec<IpAddr>>) {
        let namespace = namespace.to_owned();
        match addresses {
            Some(addresses) => self
                .pods
                .lock()
                .insert(uid.to_owned(), (namespace.clone(), addresses)),
            None => self.pods.lock().remove(uid),
        };
        if self
            .services
            .borrow()
            .values()
            .any(|sleeper| sleeper.monitor_namespaces.contains(&namespace))
        {
            self.outdated.notify_one();
        }
    }

    /// Returns the Services to prepare again after [`Self::outdated`].
    pub fn stale(&self) -> Vec<String> {
        let services = self.services.borrow();
        let stale = services
            .iter()
            .filter(|(_, sleeper)| !sleeper.monitor_namespaces.is_empty() || sleeper.has_left());
        stale.map(|(name, _)| name.clone()).collect()
    }

    /// Counts a connection that bypasses the proxies, for each Service that has this pod and port as an
    /// endpoint.
    pub fn keep_awake(&self, namespace: &str, pod: &str, port: u16) -> Vec<ActivityGuard> {
        let services = self.services.borrow();
        let prefix = format!("{namespace}/");
        let target = (pod.to_owned(), port.into());
        services
            .range(prefix.clone()..)
            .take_while(|(name, _)| name.starts_with(&prefix))
            .filter(|(_, sleeper)| sleeper.targets.contains(&target))
            .map(|(_, sleeper)| {
                sleeper
                    .gate
                    .enter(port, Ipv4Addr::UNSPECIFIED.into(), Via::OwnRoute)
            })
            .collect()
    }
}

/// Returns the withdrawal that all slices have, if none has an endpoint.
fn withdrawal<'a>(slices: &[&'a EndpointSlice]) -> Option<&'a String> {
    let id = slices.first()?.annotations().get(WITHDRAWAL)?;
    let is_withdrawn = |slice: &&EndpointSlice| {
        slice.annotations().get(WITHDRAWAL) == Some(id) && slice.endpoints.as_ref().is_none_or(Vec::is_empty)
    };
    slices.iter().all(is_withdrawn).then_some(id)
}

fn expects_endpoints(service: &Service) -> bool {
    let reason = state(service).and_then(Reason::parse);
    reason.is_some_and(Reason::expects_endpoints)
}

fn has_ready_endpoint(slices: &[&EndpointSlice]) -> bool {
    let mut endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    endpoints.any(|endpoint| {
        endpoint
            .conditions
            .as_ref()
            .and_then(|conditions| conditions.ready)
            != Some(false)
    })
}

fn targets(slice: &EndpointSlice) -> impl Iterator<Item = (String, i32)> {
    let pods = slice
        .endpoints
        .iter()
        .flatten()
        .filter_map(|endpoint| endpoint.target_ref.as_ref()?.name.as_ref());
    pods.flat_map(|pod| {
        slice
            .ports
            .iter()
            .flatten()
            .filter_map(|port| Some((pod.clone(), port.port?)))
    })
}

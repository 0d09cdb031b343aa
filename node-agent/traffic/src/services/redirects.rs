//! Lets pods reach the addresses of Services that no node has: those of [`foreign`](super::foreign) load
//! balancers, and the `externalIPs` of their own namespace.
//!
//! kube-proxy serves `externalIPs` to all pods, so any tenant can take any address from all others
//! (CVE-2020-8554). No Service redirects from an address of the cluster or its nodes.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use skiff_objects::ServiceFacts as _;
use skiff_pod_network::{PodAddress, PodNetwork, Redirect};
use skiff_support::chain;
use tokio::sync::{Notify, watch};
use tracing::warn;

use super::{Table, convert, foreign::Frontend};
use crate::{context::Context, ports::notice::KnownNode};

/// The most pairs of an external IP and a port that are redirected for one namespace.
const MAX_REDIRECTS: usize = 256;
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The local pods, and the namespaces whose redirects may be outdated.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    /// The namespace and the address of each pod, by its UID.
    pods: Mutex<HashMap<String, (String, PodAddress)>>,
    /// The frontends of foreign load balancers; `None` until the Services are known.
    pub(super) frontends: watch::Sender<Option<Arc<[Frontend]>>>,
    outdated: Mutex<BTreeSet<String>>,
    changed: Notify,
}

impl Redirects {
    /// Notes that a Service is or was as given. Call it once the table of Services has the change.
    pub(super) fn note_service(&self, service: &Service) {
        if has_external_ips(service) {
            self.outdate([service.namespace().unwrap_or_default()]);
        }
    }

    pub(super) fn set_frontends(&self, frontends: Vec<Frontend>) {
        let new = Some(frontends.into());
        if self
            .frontends
            .send_if_modified(|known| std::mem::replace(known, new) != *known)
        {
            self.outdate_all();
        }
    }

    /// Notes that anything may have changed.
    pub(super) fn outdate_all(&self) {
        let namespaces = Vec::from_iter(self.pods.lock().values().map(|(namespace, _)| namespace.clone()));
        self.outdate(namespaces);
    }

    fn outdate(&self, namespaces: impl IntoIterator<Item = String>) {
        self.outdated.lock().extend(namespaces);
        self.changed.notify_one();
    }

    pub fn forget_pod(&self, uid: &str) {
        self.pods.lock().remove(uid);
    }
}

/// Gives a pod that has just been attached its redirects. A failure does not keep the pod from starting.
pub(crate) async fn add_pod(
    context: &Context,
    table: &Table,
    uid: &str,
    namespace: &str,
    address: PodAddress,
) {
    let redirects = &table.redirects;
    redirects
        .pods
        .lock()
        .insert(uid.to_owned(), (namespace.to_owned(), address));
    let network = context.network().await;
    if !update_pod(context, &network, table, uid, &mut None).await {
        redirects.outdate([namespace.to_owned()]);
    }
}

/// Keeps the redirects of all local pods up to date.
#[tracing::instrument(name = "redirects", skip_all)]
pub(super) async fn follow(context: Arc<Context>, table: Arc<Table>) {
    let redirects = &table.redirects;
    let mut nodes = context.nodes.subscribe();
    let mut ranges = context.network().await.range_changes();
    loop {
        let outdated = std::mem::take(&mut *redirects.outdated.lock());
        let mut pods: HashMap<String, Vec<String>> = HashMap::new();
        for (uid, (namespace, _)) in &*redirects.pods.lock() {
            if outdated.contains(namespace) {
                pods.entry(namespace.clone()).or_default().push(uid.clone());
            }
        }
        let mut must_retry = false;
        for (namespace, uids) in pods {
            let network = context.network().await;
            let mut plan = None;
            for uid in uids {
                if !update_pod(&context, &network, &table, &uid, &mut plan).await {
                    redirects.outdated.lock().insert(namespace.clone());
                    must_retry = true;
                }
            }
        }
        let note_all = || {
            let has_frontends = redirects
                .frontends
                .borrow()
                .as_ref()
                .is_some_and(|all| !all.is_empty());
            if has_frontends {
                redirects.outdate_all();
            }
            table
                .all()
                .iter()
                .for_each(|service| redirects.note_service(service))
        };
        tokio::select! {
            () = redirects.changed.notified() => {}
            Ok(()) = nodes.changed() => note_all(),
            Ok(()) = ranges.changed() => note_all(),
            () = tokio::time::sleep(RETRY_DELAY), if must_retry => {}
        }
    }
}

/// The redirects of a namespace, which are computed for the first of its pods. A later change outdates the
/// namespace again.
#[derive(Default)]
struct Plan {
    frontends: Vec<Frontend>,
    external_ips: Vec<Redirect>,
}

impl Plan {
    /// Returns the redirects of one pod. The first that matches applies, so an external IP yields to a load
    /// balancer.
    fn for_pod(&self, pod: PodAddress) -> Vec<Redirect> {
        let balancers = self
            .frontends
            .iter()
            .filter_map(|frontend| frontend.redirect(pod));
        balancers.chain(self.external_ips.iter().copied()).collect()
    }
}

/// Returns false if the kernel refused the pod's redirects.
async fn update_pod(
    context: &Context,
    network: &PodNetwork,
    table: &Table,
    uid: &str,
    plan: &mut Option<Plan>,
) -> bool {
    let Some((namespace, address)) = table.redirects.pods.lock().get(uid).cloned() else {
        return true;
    };
    let wanted = || {
        if !table.redirects.pods.lock().contains_key(uid) {
            return None;
        }
        if plan.is_none() {
            *plan = plan_namespace(context, network, table, &namespace);
        }
        plan.as_ref().map(|plan| plan.for_pod(address))
    };
    let outcome = network.set_redirects(address.v4.into(), wanted).await;
    if let Err(error) = &outcome {
        warn!(
            error = chain(error),
            namespace, "a pod may not reach external IPs and load balancers"
        );
    }
    outcome.is_ok()
}

/// Returns `None` until the Services and the nodes are known. Meanwhile a pod keeps its redirects.
fn plan_namespace(context: &Context, network: &PodNetwork, table: &Table, namespace: &str) -> Option<Plan> {
    let frontends = table.redirects.frontends.borrow().clone()?;
    let services = table.in_namespace(namespace, has_external_ips);
    if services.is_empty() && frontends.is_empty() {
        return Some(Plan::default());
    }
    let is_free = free_addresses(context, network)?;
    let frontends = frontends.iter().filter(|frontend| is_free(frontend.address.ip()));
    let external_ips = services
        .iter()
        .flat_map(|service| service_redirects(service, &is_free));
    Some(Plan {
        frontends: frontends.cloned().collect(),
        external_ips: external_ips.take(MAX_REDIRECTS).collect(),
    })
}

/// Returns the test for an address that is no node's, pod's or Service's; `None` until the nodes are known.
pub(super) fn free_addresses(context: &Context, network: &PodNetwork) -> Option<impl Fn(IpAddr) -> bool> {
    let mut taken = BTreeSet::from_iter(
        context
            .nodes
            .borrow()
            .as_ref()?
            .iter()
            .flat_map(KnownNode::addresses),
    );
    taken.extend(context.machine_addresses());
    Some(move |ip: IpAddr| !taken.contains(&ip) && !network.is_inside(ip))
}

fn has_external_ips(service: &Service) -> bool {
    convert::external_ips(service).next().is_some()
}

fn service_redirects<'a>(
    service: &'a Service,
    is_free: &'a impl Fn(IpAddr) -> bool,
) -> impl Iterator<Item = Redirect> {
    let mut cluster_ips = service.cluster_ips();
    if convert::is_for_another_proxy(service) {
        cluster_ips.clear();
    }
    let ports = Vec::from_iter(super::claims::numbered(service, |port| Some(port.port)));
    let pairs = convert::external_ips(service)
        .filter(|ip| is_free(*ip))
        .filter_map(move |from| {
            let to = cluster_ips.iter().find(|to| to.is_ipv4() == from.is_ipv4())?;
            Some((from, *to))
        });
    pairs.flat_map(move |(from, to)| {
        let redirect = move |(protocol, port)| Redirect {
            protocol,
            from: SocketAddr::new(from, port),
            to,
        };
        ports.clone().into_iter().map(redirect)
    })
}

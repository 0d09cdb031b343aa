//! Decides whether a client may wake a Service. Nodes compile NetworkPolicies into the addresses of running pods, so this evaluates
//! them for one connection to a pod like those that the Service had.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use serde_json::{Value, json};
use skiff_formats::json::{entries, flag, get, int, list, text};
use skiff_protocol::sleep::{Settings, Verdict};
use skiff_resources::selector::LabelSelector;
use skiff_sleep_plan::{PodSample, Record};
use skiff_store::{Range, key::prefix};

use crate::{
    status::Status,
    storage::{Storage, meta, sleep::annotation},
};

/// A client to which NetworkPolicies and exclusions apply.
#[derive(Clone, Copy)]
pub(super) struct Client<'a> {
    /// The node that holds its connection.
    pub(super) node: &'a str,
    pub(super) address: IpAddr,
    /// The Service's port.
    pub(super) port: u16,
}

/// A namespace and its NetworkPolicies.
struct Scope {
    namespace: Arc<Value>,
    policies: Vec<Arc<Value>>,
}

/// One end of a connection.
struct End<'a> {
    address: Option<IpAddr>,
    /// The namespace and labels of a pod.
    pod: Option<(&'a Scope, &'a Value)>,
}

/// A policy type, the path of its rules, and their field of peers.
type Direction = [&'static str; 3];
const INGRESS: Direction = ["Ingress", "spec.ingress", "from"];
const EGRESS: Direction = ["Egress", "spec.egress", "to"];

/// Returns the verdict for a client that must not wake the Service. An unreadable policy is an error.
pub(super) fn objection(
    storage: &Storage,
    service: &Value,
    record: Option<&Record>,
    client: Client<'_>,
) -> Result<Option<Verdict>, Status> {
    let monitors = Settings::parse(|key| annotation(service, key)).0.monitors;
    let port = list(service, "spec.ports")
        .iter()
        .find(|port| port["port"] == client.port);
    let Some(port) = port.filter(|_| !monitors.has_client(client.address, None)) else {
        return Ok(Some(Verdict::Denied));
    };
    if monitors.namespaces.is_empty() && storage.store().count(&policy_prefix(None)) == 0 {
        return Ok(None);
    }
    let scope = Scope::read(storage, meta::namespace(service))?;
    // Without a record it is awake, but a held client would keep it so.
    let samples = record.map_or_else(
        || running_pods(storage, service),
        |record| Ok(record.pods.clone()),
    )?;
    let is_allowed = |pod: Option<Arc<Value>>| {
        let namespace = pod.as_deref().map(meta::namespace);
        let client_scope = namespace.map(|name| Scope::read(storage, name)).transpose()?;
        let source = End {
            address: Some(client.address),
            pod: client_scope
                .as_ref()
                .zip(pod.as_ref().map(|pod| &pod["metadata"]["labels"])),
        };
        let is_reachable = |sample: &PodSample| {
            let Some(number) = port_number(&port["targetPort"], sample) else {
                return false;
            };
            let address = sample
                .addresses
                .iter()
                .copied()
                .find(|own| own.is_ipv4() == client.address.is_ipv4());
            let labels = json!(sample.labels);
            let target = End {
                address,
                pod: Some((&scope, &labels)),
            };
            let has_port = |entry: &Value| covers(entry, number, sample);
            source.allows(EGRESS, &target, has_port) && target.allows(INGRESS, &source, has_port)
        };
        Ok(!monitors.has_client(client.address, namespace)
            && (samples.is_empty() || samples.iter().any(is_reachable)))
    };
    let allowed: Vec<bool> = identities(storage, client)?
        .into_iter()
        .map(is_allowed)
        .collect::<Result<_, Status>>()?;
    Ok(match (allowed.contains(&true), allowed.contains(&false)) {
        (true, false) => None,
        // The node will ask again.
        (true, true) => Some(Verdict::Hold),
        (false, _) => Some(Verdict::Denied),
    })
}

fn running_pods(storage: &Storage, service: &Value) -> Result<Vec<PodSample>, Status> {
    let pods = storage.any_version("", "pods").ok_or_else(Status::no_such_path)?;
    let label = entries(service, "spec.selector")
        .next()
        .map(|(key, value)| format!(r#""{key}":{value}"#))
        .unwrap_or_default();
    let selector = LabelSelector::from_map(&service["spec"]["selector"]);
    let selected = storage
        .containing(pods, meta::namespace(service), &label)?
        .filter(|pod| selector.matches(pod));
    Ok(selected
        .map(|pod| PodSample::of(&pod))
        .filter(|pod| !pod.addresses.is_empty())
        .collect())
}

fn policy_prefix(namespace: Option<&str>) -> bytes::Bytes {
    prefix("networking.k8s.io", "networkpolicies", namespace)
}

/// The first two addresses of a node's range are its own.
fn is_pod_address(storage: &Storage, client: Client<'_>) -> Result<bool, Status> {
    let node = storage.try_peek("", "nodes", "", client.node)?;
    let node = node.ok_or_else(|| Status::unavailable("the node is not registered"))?;
    let mut ranges = list(&node, "spec.podCIDRs").iter().filter_map(cidr);
    Ok(ranges.any(|range| {
        let own = IpNet::new(range.network(), range.max_prefix_len() - 1);
        range.contains(&client.address) && !own.is_ok_and(|own| own.contains(&client.address))
    }))
}

/// Returns the pods that the client may be, and `None` if it may be no pod. A pod can connect before its address is in its status, and
/// `skiff exec` has an address in the pod range.
fn identities(storage: &Storage, client: Client<'_>) -> Result<Vec<Option<Arc<Value>>>, Status> {
    let mut possible = vec![None];
    if !is_pod_address(storage, client)? {
        return Ok(possible);
    }
    let pods = storage.pods_on(client.node, "").filter(|pod| {
        !flag(pod, "spec.hostNetwork") && !matches!(text(pod, "status.phase"), "Succeeded" | "Failed")
    });
    for pod in pods {
        let addresses = list(&pod, "status.podIPs");
        if addresses
            .iter()
            .any(|entry| text(entry, "ip").parse() == Ok(client.address))
        {
            return Ok(vec![Some(pod)]);
        }
        if addresses.is_empty() {
            possible.push(Some(pod));
        }
    }
    Ok(possible)
}

impl Scope {
    fn read(storage: &Storage, name: &str) -> Result<Self, Status> {
        let page = storage.store().range(&Range {
            prefix: policy_prefix(Some(name)),
            ..Range::default()
        })?;
        let namespace = storage.try_peek("", "namespaces", "", name)?;
        Ok(Self {
            namespace: namespace.ok_or_else(|| Status::unavailable("the namespace does not exist"))?,
            policies: page
                .entries
                .iter()
                .map(|entry| storage.parse(entry))
                .collect::<Result<_, _>>()?,
        })
    }
}

impl End<'_> {
    /// Whether the policies of this end allow the connection.
    fn allows(
        &self,
        [kind, rules, peers]: Direction,
        other: &End<'_>,
        has_port: impl Fn(&Value) -> bool,
    ) -> bool {
        let Some((scope, labels)) = self.pod else {
            return true;
        };
        let isolating = scope.policies.iter().filter(|policy| {
            list(policy, "spec.policyTypes")
                .iter()
                .any(|listed| listed == kind)
                && selects(get(policy, "spec.podSelector"), labels).unwrap_or(true)
        });
        let mut isolating = isolating.peekable();
        isolating.peek().is_none()
            || isolating.flat_map(|policy| list(policy, rules)).any(|rule| {
                let (peers, ports) = (list(rule, peers), list(rule, "ports"));
                (peers.is_empty() || peers.iter().any(|peer| other.is(peer, scope)))
                    && (ports.is_empty() || ports.iter().any(&has_port))
            })
    }

    /// Whether this end is a peer that a policy in `origin` names.
    fn is(&self, peer: &Value, origin: &Scope) -> bool {
        if let Some(block) = get(peer, "ipBlock") {
            let contains = |range| Some(cidr(range)?.contains(&self.address?));
            return contains(&block["cidr"]) == Some(true)
                && list(block, "except")
                    .iter()
                    .all(|range| contains(range) == Some(false));
        }
        let Some((Scope { namespace, .. }, labels)) = self.pod else {
            return false;
        };
        let is_in_namespace = match get(peer, "namespaceSelector") {
            None => meta::name(namespace) == meta::name(&origin.namespace),
            selector => selects(selector, &namespace["metadata"]["labels"]) == Some(true),
        };
        is_in_namespace && selects(get(peer, "podSelector"), labels) == Some(true)
    }
}

/// An absent selector selects everything. `None` for an invalid one.
fn selects(selector: Option<&Value>, labels: &Value) -> Option<bool> {
    Some(
        selector.is_none()
            || LabelSelector::from_object(selector)
                .ok()?
                .matches_labels(Some(labels)),
    )
}

fn cidr(text: &Value) -> Option<IpNet> {
    text.as_str()?.parse().ok()
}

fn port_number(port: &Value, pod: &PodSample) -> Option<i64> {
    port.as_i64().or_else(|| pod.ports.get(port.as_str()?).copied())
}

/// Whether an entry of a rule's `ports` covers a TCP port of the pod.
fn covers(entry: &Value, number: i64, pod: &PodSample) -> bool {
    let is_in_range = |first| (first..=int(entry, "endPort").unwrap_or(first)).contains(&number);
    matches!(text(entry, "protocol"), "" | "TCP")
        && get(entry, "port").is_none_or(|port| port_number(port, pod).is_some_and(is_in_range))
}

//! Decides whether a client may wake a Service. Nodes compile NetworkPolicies into the addresses of running
//! pods, so this evaluates them for one connection to a pod like those that the Service had.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use serde_json::{Value, json};
use skiff_formats::json::{entries, list};
use skiff_objects::PodFacts as _;
use skiff_protocol::{
    ingress::identity::{Identity, STAND_INS},
    sleep::{DemandResponse, Settings},
};
use skiff_resources::{
    kinds::ingress::{Class, is_built_in},
    network_policy::{self, End, ProxyFacts, Scope},
    selector::LabelSelector,
};
use skiff_sleep_plan::{PodSample, Record};
use skiff_store::key::prefix;

use crate::{
    keyspace,
    status::Status,
    storage::{Storage, meta, sleep::annotation},
};

/// A client to which NetworkPolicies and exclusions apply.
#[derive(Clone, Copy)]
pub(super) struct Client<'a> {
    /// The node that holds the client's connection.
    pub(super) node: &'a str,
    pub(super) address: IpAddr,
    /// The Service's port.
    pub(super) port: u16,
}

/// Returns the response for a client that must not wake the Service. An unreadable policy is an error.
pub(super) fn objection(
    storage: &Storage,
    service: &Value,
    record: Option<&Record>,
    client: Client<'_>,
) -> Result<Option<DemandResponse>, Status> {
    let monitors = Settings::parse(|key| annotation(service, key)).0.monitors;
    let port = list(service, "spec.ports")
        .iter()
        .find(|port| port["port"] == client.port);
    let proxy = Identity::at(client.address);
    // The proxy has already left out the monitors among its own clients.
    if proxy.is_none() && monitors.has_client(client.address, None) {
        return Ok(Some(DemandResponse::Denied));
    }
    let Some(port) = port else {
        return Ok(Some(DemandResponse::Denied));
    };
    if monitors.namespaces.is_empty() && storage.store().count(&policy_prefix(None)) == 0 {
        return Ok(None);
    }
    let scope = read_scope(storage, meta::namespace(service))?;
    // A Service without a record is awake, but a held client would keep it awake.
    let samples = record.map_or_else(
        || running_pods(storage, service),
        |record| Ok(record.pods.clone()),
    )?;
    if let Some(identity) = proxy {
        let is_admitted = samples.is_empty() || admits_proxy(storage, identity, &scope, &samples, port)?;
        return Ok((!is_admitted).then_some(DemandResponse::Denied));
    }
    let is_allowed = |pod: Option<Arc<Value>>| {
        let namespace = pod.as_deref().map(meta::namespace);
        let client_scope = namespace.map(|name| read_scope(storage, name)).transpose()?;
        let source = End {
            address: Some(client.address),
            pod: client_scope
                .as_ref()
                .zip(pod.as_ref().map(|pod| &pod["metadata"]["labels"])),
        };
        let is_reachable = |sample: &PodSample| {
            let Some(number) = network_policy::port_number(&port["targetPort"], &sample.ports) else {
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
            network_policy::allows(&source, &target, number, &sample.ports)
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
        // The response depends on which pod the client is, and the node will ask again.
        (true, true) => Some(DemandResponse::Hold),
        (false, _) => Some(DemandResponse::Denied),
    })
}

/// Returns whether the proxy of Ingresses and Gateways may connect to the Service port `port` of any sample.
fn admits_proxy(
    storage: &Storage,
    identity: Identity,
    scope: &Scope,
    samples: &[PodSample],
    port: &Value,
) -> Result<bool, Status> {
    let mut namespaces = Vec::new();
    for pod in &STAND_INS {
        namespaces.extend(storage.try_peek("", "namespaces", "", pod.namespace)?);
    }
    let resource = storage.built_in("networking.k8s.io", "ingressclasses")?;
    let classes = storage.all(resource, "")?;
    let classes = Vec::from_iter(classes.iter().map(|class| Class::from_object(class)));
    Ok(samples.iter().any(|sample| {
        let facts = ProxyFacts {
            namespaces: &namespaces,
            serves_class: &|name| is_built_in(Some(name), &classes),
            in_pod_range: sample.addresses.iter().copied().find(IpAddr::is_ipv4),
        };
        let labels = json!(sample.labels);
        let target = End {
            address: None,
            pod: Some((scope, &labels)),
        };
        network_policy::port_number(&port["targetPort"], &sample.ports)
            .is_some_and(|number| facts.admits(identity, &target, number, &sample.ports))
    }))
}

fn running_pods(storage: &Storage, service: &Value) -> Result<Vec<PodSample>, Status> {
    let pods = storage.built_in("", "pods")?;
    let label = entries(service, "spec.selector")
        .next()
        .map(|(key, value)| format!(r#""{key}":{value}"#))
        .unwrap_or_default();
    let selector = LabelSelector::from_map(&service["spec"]["selector"]);
    let selected = storage
        .containing(pods, meta::namespace(service), &label)?
        .filter(|pod| selector.matches(pod));
    Ok(selected
        .map(|pod| PodSample::from_pod(&pod))
        .filter(|pod| !pod.addresses.is_empty())
        .collect())
}

fn policy_prefix(namespace: Option<&str>) -> bytes::Bytes {
    prefix("networking.k8s.io", "networkpolicies", namespace)
}

/// Returns whether the client has an address of its node's pods. The first two addresses of a range belong to
/// the node itself.
fn is_pod_address(storage: &Storage, client: Client<'_>) -> Result<bool, Status> {
    let node = storage.try_peek("", "nodes", "", client.node)?;
    let node = node.ok_or_else(|| Status::unavailable("the node is not registered"))?;
    let mut ranges = list(&node, "spec.podCIDRs")
        .iter()
        .filter_map(|range| range.as_str()?.parse::<IpNet>().ok());
    Ok(ranges.any(|range| {
        let own = IpNet::new(range.network(), range.max_prefix_len() - 1);
        range.contains(&client.address) && !own.is_ok_and(|own| own.contains(&client.address))
    }))
}

/// Returns the pods that the client may be, and `None` if it may be no pod. A pod can connect before its
/// address is in its status, and `skiff exec` has an address in the pod range.
fn identities(storage: &Storage, client: Client<'_>) -> Result<Vec<Option<Arc<Value>>>, Status> {
    let mut possible = vec![None];
    if !is_pod_address(storage, client)? {
        return Ok(possible);
    }
    let pods = storage
        .pods_on(client.node, "")
        .filter(|pod| !pod.uses_host_network() && !pod.has_ended());
    for pod in pods {
        let addresses = pod.ips();
        if addresses.contains(&client.address) {
            return Ok(vec![Some(pod)]);
        }
        if addresses.is_empty() {
            possible.push(Some(pod));
        }
    }
    Ok(possible)
}

fn read_scope(storage: &Storage, namespace: &str) -> Result<Scope, Status> {
    let entries = keyspace::entries(storage.store(), policy_prefix(Some(namespace)))?;
    let namespace = storage.try_peek("", "namespaces", "", namespace)?;
    let policies = entries.iter().map(|entry| storage.parse(entry));
    Ok(Scope {
        namespace: namespace.ok_or_else(|| Status::unavailable("the namespace does not exist"))?,
        policies: policies.collect::<Result<_, _>>()?,
    })
}

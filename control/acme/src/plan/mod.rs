//! Works out which certificates each namespace asks for, and which of them it may have.

mod inputs;
mod owners;
mod source;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    net::IpAddr,
};

use skiff_protocol::ingress::{challenges, class};

pub use self::{inputs::Inputs, source::Reference};
use self::{
    owners::Owners,
    source::{ANNOTATION, Input, Role, Source, TlsEntry},
};
use crate::{certificate::Hosts, objects::STATE_PREFIX};

/// The most hosts per certificate, as at Let's Encrypt.
const MAX_HOSTS: usize = 100;
/// The most certificates per namespace.
const MAX_CERTIFICATES: usize = 500;
const MAX_REFUSALS: usize = 50;
/// The most objects that get the events of one Secret.
const MAX_APPLICANTS: usize = 5;

/// The requests of each namespace.
pub type Plan = BTreeMap<String, Requests>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Requests {
    pub by_secret: BTreeMap<String, Request>,
    pub refusals: Vec<(Reference, String)>,
}

/// The wanted content of one Secret.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Request {
    pub hosts: Hosts,
    /// The hosts that another namespace also uses, each with the conflicting object. Such a host is renewed,
    /// but gets no first certificate.
    pub contested: BTreeMap<String, Reference>,
    pub applicants: Vec<Reference>,
    pub is_reachable: bool,
    /// The HTTP ports of the applicants that are not Ingresses.
    pub gateway_ports: BTreeSet<u16>,
    pub gateway_addresses: Vec<IpAddr>,
    /// The retry annotations of the applicants.
    pub retry: String,
}

/// Makes the plan. Hosts must be in `domains`, unless that is empty.
pub fn plan(inputs: &[&Input], domains: &[String]) -> Plan {
    let sources = served(inputs);
    let owners = Owners::new(&sources);
    let mut plan = Plan::new();
    for source in sources {
        for entry in &source.entries {
            let requests = plan.entry(source.namespace().to_owned()).or_default();
            if let Some(fault) = entry_fault(source, entry) {
                requests.refuse(source, fault);
                continue;
            }
            for host in &entry.hosts {
                match host_fault(source, host, &owners, domains)
                    .or_else(|| requests.exceeded_limit(&entry.secret, host))
                {
                    Some(fault) => requests.refuse(source, format!("no certificate for {host}: {fault}")),
                    None => requests.add(source, &entry.secret, host, &owners),
                }
            }
        }
    }
    plan
}

impl Requests {
    fn refuse(&mut self, source: &Source, message: String) {
        if self.refusals.len() < MAX_REFUSALS {
            self.refusals.push((source.reference.clone(), message));
        }
    }

    fn exceeded_limit(&self, secret: &str, host: &str) -> Option<String> {
        match self.by_secret.get(secret) {
            Some(Request { hosts, .. }) => (hosts.len() >= MAX_HOSTS && !hosts.contains(host))
                .then(|| format!("Secret {secret:?} already has {MAX_HOSTS} hosts")),
            None => (self.by_secret.len() >= MAX_CERTIFICATES)
                .then(|| format!("the namespace already has {MAX_CERTIFICATES} certificates")),
        }
    }

    fn add(&mut self, source: &Source, secret: &str, host: &str, owners: &Owners<'_>) {
        let conflict = owners.conflict(source, host);
        let request = self.by_secret.entry(secret.to_owned()).or_default();
        request.hosts.insert(host.to_owned());
        request
            .contested
            .extend(conflict.map(|conflict| (host.to_owned(), conflict.reference.clone())));
        request.is_reachable |= source.is_reachable;
        if request.applicants.len() < MAX_APPLICANTS && !request.applicants.contains(&source.reference) {
            request.applicants.push(source.reference.clone());
            let gateway = owners.gateway_of(source).unwrap_or(source);
            request.gateway_addresses.extend(&gateway.addresses);
            request
                .gateway_ports
                .extend(source.http_ports.iter().chain(&gateway.http_ports));
            request.retry.push_str(&source.retry);
        }
    }
}

/// Returns the objects that the nodes serve, and all routes, the oldest first.
fn served<'a>(inputs: &[&'a Input]) -> Vec<&'a Source> {
    let mut ingress_classes = Vec::new();
    let mut gateway_classes = Vec::new();
    let mut sources = Vec::new();
    for input in inputs {
        match input {
            Input::IngressClass(name, class) => ingress_classes.push((name.as_str(), *class)),
            Input::GatewayClass(name) => gateway_classes.push(name),
            Input::Source(source) => sources.push(&**source),
        }
    }
    let is_ours =
        |source: &Source| matches!(&source.role, Role::Gateway { class } if gateway_classes.contains(&class));
    let gateways: HashSet<_> = sources
        .iter()
        .filter(|source| is_ours(source))
        .map(|source| source.key())
        .collect();
    let has_listeners = |source: &Source| {
        is_ours(source) || matches!(&source.role, Role::ListenerSet { gateway } if gateways.contains(gateway))
    };
    sources.retain(|source| match &source.role {
        Role::Ingress { class } => class::is_built_in(class.as_deref(), ingress_classes.iter().copied()),
        Role::Gateway { .. } | Role::ListenerSet { .. } => has_listeners(source),
        Role::Route { .. } => true,
    });
    sources.sort_by_key(|&source| (source.seniority(), &source.reference.kind));
    sources
}

fn entry_fault(source: &Source, TlsEntry { secret, hosts }: &TlsEntry) -> Option<String> {
    Some(if source.uses_cert_manager {
        format!("{ANNOTATION} is ignored, because another annotation asks cert-manager for the certificates")
    } else if secret.is_empty() {
        "a certificate needs the name of a Secret in this namespace".to_owned()
    } else if source.namespace() == challenges::NAMESPACE && secret.starts_with(STATE_PREFIX) {
        format!("the Secret name {secret:?} is reserved")
    } else if hosts.is_empty() {
        format!("no certificate for Secret {secret:?}: its tls entry or listener names no host")
    } else {
        return None;
    })
}

fn host_fault(source: &Source, host: &str, owners: &Owners<'_>, domains: &[String]) -> Option<String> {
    let covers = |domain: &String| {
        host.strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    if host.starts_with('*') {
        return Some("the HTTP-01 challenge cannot validate a wildcard".to_owned());
    }
    if !domains.is_empty() && !domains.iter().any(covers) {
        return Some("it is outside the servers' --acme-domain".to_owned());
    }
    let owner = owners.ingress(host)?;
    (source.is_ingress() && owner.namespace() != source.namespace())
        .then(|| format!("it belongs to {}", owner.reference))
}

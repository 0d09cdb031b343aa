//! Maps names of the cluster domain to records. No I/O.
//!
//! Source: Kubernetes DNS-Based Service Discovery, version 1.1.0
//! (<https://github.com/kubernetes/dns/blob/master/docs/specification.md>).

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use hickory_proto::{
    ProtoError,
    rr::{
        Name, RData, Record, RecordType,
        rdata::{CNAME, NS, PTR, SOA, SRV, TXT},
    },
};

use super::{Endpoint, NamedPort, ServiceRecord};
use crate::{Fetch, Protocol};

/// The TTL of records in seconds. It is short, because endpoints come and go.
const TTL: u32 = 5;

/// Seconds that clients may cache a negative answer (the SOA's minimum).
const NEGATIVE_TTL: u32 = 5;

/// The limit on the SRV records of an answer, which is more than a message can hold. A headless service has
/// one for each port of each endpoint.
const MAX_SRV_RECORDS: usize = 4096;

/// The zone's answer to a query.
#[derive(Debug, PartialEq)]
pub(crate) enum Answer {
    /// Answer records and additional records.
    Records {
        answers: Vec<Record>,
        additionals: Vec<Record>,
    },
    /// An alias; the rest of the answer is at its target.
    Alias { alias: Box<Record>, target: Name },
    /// The name exists, but has no record of this type.
    NoData,
    /// No such name.
    NoName,
    /// The name is in this zone, but no services are known yet. The client gets SERVFAIL, so that it retries.
    NotYet,
    /// The name belongs to a service whose endpoints the node lacks.
    Deferred(Arc<Fetch>),
    /// Not a name of this zone.
    Elsewhere,
}

/// The cluster domain and everything below it.
pub(crate) struct Zone {
    domain: Name,
    services: BTreeMap<String, ServiceRecord>,
    /// Names of an address for PTR, with the service that gave each.
    reverse: HashMap<IpAddr, Vec<(String, Name)>>,
    /// Whether services have been set, even to none.
    is_set: bool,
    /// The number of services whose endpoints are incomplete.
    deferred: usize,
}

impl Zone {
    pub fn new(domain: &str) -> Result<Self, ProtoError> {
        let mut domain = Name::from_ascii(domain)?.to_lowercase();
        domain.set_fqdn(true);
        Ok(Self {
            domain,
            services: BTreeMap::new(),
            reverse: HashMap::new(),
            is_set: false,
            deferred: 0,
        })
    }

    pub fn set(&mut self, service: &str, record: Option<ServiceRecord>) {
        self.is_set = true;
        if let Some(old) = self.services.remove(service) {
            self.deferred -= usize::from(old.fetch.is_some());
            let of_endpoints = old.endpoints.iter().map(|endpoint| endpoint.address);
            let addresses: HashSet<_> = old.addresses.iter().copied().chain(of_endpoints).collect();
            for address in addresses {
                if let Some(names) = self.reverse.get_mut(&address) {
                    names.retain(|(owner, _)| owner != service);
                    if names.is_empty() {
                        self.reverse.remove(&address);
                    }
                }
            }
        }
        if let Some(record) = record {
            self.deferred += usize::from(record.fetch.is_some());
            for (address, name) in self.names_of_addresses(service, &record) {
                self.reverse
                    .entry(address)
                    .or_default()
                    .push((service.to_owned(), name));
            }
            self.services.insert(service.to_owned(), record);
        }
    }

    pub fn replace(&mut self, services: BTreeMap<String, ServiceRecord>) {
        self.is_set = true;
        self.services.clear();
        self.reverse.clear();
        self.deferred = 0;
        for (name, record) in services {
            self.set(&name, Some(record));
        }
    }

    /// Whether the zone has the names of every endpoint's address.
    pub fn is_complete(&self) -> bool {
        self.deferred == 0
    }

    fn names_of_addresses(&self, service: &str, record: &ServiceRecord) -> Vec<(IpAddr, Name)> {
        let Some(base) = self.service_name(service) else {
            return Vec::new();
        };
        let of_service = record.addresses.iter().map(|&address| (address, base.clone()));
        let of_endpoints = record
            .endpoints
            .iter()
            .filter_map(|endpoint| Some((endpoint.address, name_below(&base, endpoint)?)));
        of_service.chain(of_endpoints).collect()
    }

    /// `name.namespace.svc.<domain>` of `namespace/name`.
    fn service_name(&self, service: &str) -> Option<Name> {
        let (namespace, name) = service.split_once('/')?;
        Name::from_labels([name.as_bytes(), namespace.as_bytes(), b"svc"])
            .ok()?
            .append_domain(&self.domain)
            .ok()
    }

    /// The record that goes with every negative answer.
    pub fn start_of_authority(&self) -> Record {
        let contact = self
            .domain
            .prepend_label("hostmaster")
            .unwrap_or_else(|_| self.domain.clone());
        let data = SOA::new(self.name_server(), contact, 1, 7200, 1800, 86400, NEGATIVE_TTL);
        Record::from_rdata(self.domain.clone(), NEGATIVE_TTL, RData::SOA(data))
    }

    fn name_server(&self) -> Name {
        let labels = self
            .domain
            .prepend_label("dns")
            .and_then(|name| name.prepend_label("ns"));
        labels.unwrap_or_else(|_| self.domain.clone())
    }

    /// Looks up `name`, ignoring case.
    pub fn answer(&self, name: &Name, kind: RecordType) -> Answer {
        if let Some(address) = reverse_address(name) {
            return self.answer_reverse(name, address, kind);
        }
        if !self.domain.zone_of(name) {
            return Answer::Elsewhere;
        }
        if !self.is_set {
            return Answer::NotYet;
        }
        let count = usize::from(name.num_labels() - self.domain.num_labels());
        let labels: Vec<String> = name
            .iter()
            .take(count)
            .map(|label| String::from_utf8_lossy(label).to_lowercase())
            .collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).rev().collect();
        match labels.as_slice() {
            [] => self.answer_apex(name, kind),
            ["dns-version"] => {
                let version = TXT::try_from("1.1.0".to_owned()).expect("the text fits into a record");
                answer(kind, [record(name, RData::TXT(version))])
            }
            ["svc" | "pod"] => Answer::NoData,
            ["svc" | "pod", namespace] => {
                if self.has_namespace(namespace) {
                    Answer::NoData
                } else {
                    Answer::NoName
                }
            }
            ["pod", _, address] => match pod_address(address) {
                Some(address) => answer(kind, [address_record(name, address)]),
                None => Answer::NoName,
            },
            ["svc", namespace, service, rest @ ..] => {
                match self.services.get(&format!("{namespace}/{service}")) {
                    Some(ServiceRecord {
                        fetch: Some(fetch), ..
                    }) => Answer::Deferred(Arc::clone(fetch)),
                    // Section 2.4.1: without ready endpoints a headless service has no name.
                    Some(found) if !found.has_name() => Answer::NoName,
                    Some(found) => {
                        self.answer_service(name, kind, found, &format!("{namespace}/{service}"), rest)
                    }
                    None => Answer::NoName,
                }
            }
            _ => Answer::NoName,
        }
    }

    fn has_namespace(&self, namespace: &str) -> bool {
        let prefix = format!("{namespace}/");
        self.services
            .range(prefix.clone()..)
            .next()
            .is_some_and(|(name, _)| name.starts_with(&prefix))
    }

    fn answer_apex(&self, name: &Name, kind: RecordType) -> Answer {
        match kind {
            RecordType::SOA => Answer::Records {
                answers: vec![self.start_of_authority()],
                additionals: Vec::new(),
            },
            RecordType::NS => {
                let server = self.name_server();
                answer(kind, [record(name, RData::NS(NS(server)))])
            }
            _ => Answer::NoData,
        }
    }

    fn answer_reverse(&self, name: &Name, address: IpAddr, kind: RecordType) -> Answer {
        match self.reverse.get(&address) {
            Some(names) => answer(
                kind,
                names
                    .iter()
                    .map(|(_, target)| record(name, RData::PTR(PTR(target.clone())))),
            ),
            None => Answer::Elsewhere,
        }
    }

    fn answer_service(
        &self,
        name: &Name,
        kind: RecordType,
        found: &ServiceRecord,
        service: &str,
        rest: &[&str],
    ) -> Answer {
        match rest {
            [] => {
                if let Some(target) = &found.external_name {
                    let Ok(mut target) = Name::from_ascii(target) else {
                        return Answer::NoData;
                    };
                    target.set_fqdn(true);
                    let alias = Box::new(record(name, RData::CNAME(CNAME(target.clone()))));
                    return Answer::Alias { alias, target };
                }
                if kind == RecordType::SRV {
                    return self.answer_srv(name, found, service, None);
                }
                let of_endpoints = found.headless_endpoints().iter().map(|endpoint| endpoint.address);
                let addresses = found.addresses.iter().copied().chain(of_endpoints);
                answer(kind, addresses.map(|address| address_record(name, address)))
            }
            [protocol @ ("_tcp" | "_udp")] => {
                if found
                    .all_ports()
                    .any(|(_, known, _)| label_of(*known) == *protocol)
                {
                    Answer::NoData
                } else {
                    Answer::NoName
                }
            }
            [protocol @ ("_tcp" | "_udp"), port] => {
                let Some(port) = port.strip_prefix('_') else {
                    return Answer::NoName;
                };
                let known = |one: &NamedPort| one.0 == port && label_of(one.1) == *protocol;
                match (found.all_ports().any(known), kind) {
                    (false, _) => Answer::NoName,
                    (true, RecordType::SRV) => self.answer_srv(name, found, service, Some((port, protocol))),
                    (true, _) => Answer::NoData,
                }
            }
            [host] if found.addresses.is_empty() => {
                let matching = found
                    .endpoints
                    .iter()
                    .filter(|endpoint| endpoint_label(endpoint) == *host)
                    .map(|endpoint| address_record(name, endpoint.address));
                let matching: Vec<Record> = matching.collect();
                if matching.is_empty() {
                    Answer::NoName
                } else {
                    answer(kind, matching)
                }
            }
            _ => Answer::NoName,
        }
    }

    /// SRV: one target for a service with an address, one per endpoint for a headless one.
    fn answer_srv(
        &self,
        name: &Name,
        found: &ServiceRecord,
        service: &str,
        only: Option<(&str, &str)>,
    ) -> Answer {
        let Some(base) = self.service_name(service) else {
            return Answer::NoData;
        };
        let of_service = found
            .addresses
            .iter()
            .map(|&address| (base.clone(), address, vec![&found.ports[..]]));
        let of_endpoints = found.headless_endpoints().iter().filter_map(|endpoint| {
            let lists = Vec::from_iter(endpoint.ports.iter().map(|list| &**list));
            Some((name_below(&base, endpoint)?, endpoint.address, lists))
        });
        let is_asked = |(port, protocol, _): &&NamedPort| {
            only.is_none_or(|(name, label)| port == name && label_of(*protocol) == label)
        };
        let mut answers = Vec::new();
        let mut additionals = Vec::new();
        // Endpoints share their lists of ports and may share a name, so each list is filtered only once, and
        // is read only once for each name.
        let mut asked: HashMap<*const NamedPort, Vec<u16>> = HashMap::new();
        let mut read: HashMap<Name, (HashSet<*const NamedPort>, HashSet<u16>)> = HashMap::new();
        for (target, address, lists) in of_service.chain(of_endpoints) {
            if answers.len() == MAX_SRV_RECORDS {
                break;
            }
            let (read_lists, answered) = read.entry(target.clone()).or_default();
            let mut has_port = false;
            for list in lists {
                let numbers = asked.entry(list.as_ptr()).or_insert_with(|| {
                    let mut seen = HashSet::new();
                    let numbers = list.iter().filter(is_asked).map(|(_, _, number)| *number);
                    numbers.filter(|number| seen.insert(*number)).collect()
                });
                has_port |= !numbers.is_empty();
                if read_lists.insert(list.as_ptr()) {
                    let new = numbers.iter().filter(|number| answered.insert(**number));
                    let srv = |port: &u16| record(name, RData::SRV(SRV::new(0, 100, *port, target.clone())));
                    answers.extend(new.take(MAX_SRV_RECORDS - answers.len()).map(srv));
                }
            }
            if has_port {
                additionals.push(address_record(&target, address));
            }
        }
        if answers.is_empty() {
            return Answer::NoData;
        }
        Answer::Records { answers, additionals }
    }
}

fn label_of(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "_tcp",
        Protocol::Udp => "_udp",
    }
}

/// The host name of an endpoint, or one made of its address.
fn endpoint_label(endpoint: &Endpoint) -> String {
    match &endpoint.host {
        Some(host) => host.to_lowercase(),
        None => endpoint.address.to_string().replace(['.', ':'], "-"),
    }
}

/// The endpoint's own name below that of its service.
fn name_below(service: &Name, endpoint: &Endpoint) -> Option<Name> {
    service.prepend_label(endpoint_label(endpoint).as_str()).ok()
}

/// The address in the label of a pod record, `10-42-0-7` or `fd00-42--7`.
fn pod_address(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".").parse::<Ipv4Addr>().map(IpAddr::V4);
    let v6 = || label.replace('-', ":").parse::<Ipv6Addr>().map(IpAddr::V6);
    v4.or_else(|_| v6()).ok()
}

/// Returns the address of a PTR query; `None` unless it names a complete address.
pub(super) fn reverse_address(name: &Name) -> Option<IpAddr> {
    let net = name.parse_arpa_name().ok()?;
    let whole = if net.addr().is_ipv4() { 32 } else { 128 };
    (net.prefix_len() == whole).then(|| net.addr())
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL, data)
}

fn address_record(name: &Name, address: IpAddr) -> Record {
    record(name, RData::from(address))
}

/// Selects the `records` of the queried type.
fn answer(kind: RecordType, records: impl IntoIterator<Item = Record>) -> Answer {
    let answers: Vec<Record> = records
        .into_iter()
        .filter(|record| kind == RecordType::ANY || record.record_type() == kind)
        .collect();
    if answers.is_empty() {
        Answer::NoData
    } else {
        Answer::Records {
            answers,
            additionals: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;

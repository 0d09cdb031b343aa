//! Resolves BackendTLSPolicies, and finds the one for a Service port.

use std::collections::{BTreeMap, HashMap};

use skiff_protocol::gateway::BackendTls;

use crate::{
    Fault, Kind,
    certificates::Certificates,
    objects::{Object, Objects, oldest_first},
    spec,
};

#[derive(PartialEq)]
pub struct Policy {
    /// The TLS settings, or the fault that makes the policy's backends fail.
    pub tls: Result<BackendTls, Fault>,
    pub unresolved: Option<Fault>,
    /// Why the policy does not apply to one of its targets.
    pub detached: Option<Fault>,
}

#[derive(Default, PartialEq)]
pub struct Policies {
    pub by_key: BTreeMap<String, Policy>,
    /// The port name and the key of the policies of each Service, oldest first.
    by_service: HashMap<String, Vec<(Option<String>, String)>>,
}

impl Policies {
    pub fn resolve(objects: &Objects, certificates: &mut Certificates) -> Self {
        let mut all = Self::default();
        for object in oldest_first(&objects.policies) {
            let mut policy = validate(objects, certificates, object);
            let targets = object.spec.target_refs.iter().chain(&object.spec.target_ref);
            for target in targets.filter(|target| target.kind_or(Kind::Service) == Some(Kind::Service)) {
                let service = format!("{}/{}", object.meta.namespace, target.name);
                if let Some((name, found)) = target.section_name.as_ref().zip(objects.services.get(&service))
                    && found.spec.ports.iter().all(|port| port.name != *name)
                {
                    policy.detached = Some(Fault::new(
                        "TargetNotFound",
                        format!("Service {service} has no port named {name}"),
                    ));
                }
                let known = all.by_service.entry(service).or_default();
                if let Some((_, older)) = known.iter().find(|(section, _)| *section == target.section_name) {
                    policy.detached = Some(Fault::new(
                        "Conflicted",
                        format!("{older} has the same target, and takes precedence"),
                    ));
                }
                known.push((target.section_name.clone(), object.meta.key()));
            }
            all.by_key.insert(object.meta.key(), policy);
        }
        all
    }

    /// Returns the keys of all policies that name a Service.
    pub fn for_service(&self, service: &str) -> impl Iterator<Item = &String> {
        self.by_service
            .get(service)
            .into_iter()
            .flatten()
            .map(|(_, key)| key)
    }

    /// Returns the oldest policy for this port, else the oldest for the whole Service.
    pub fn for_port(&self, service: &str, port_name: &str) -> Option<&Policy> {
        let known = self.by_service.get(service)?;
        let find = |wanted| known.iter().find(|(section, _)| section.as_deref() == wanted);
        self.by_key.get(&find(Some(port_name)).or_else(|| find(None))?.1)
    }
}

fn validate(objects: &Objects, certificates: &mut Certificates, object: &Object<spec::Policy>) -> Policy {
    let validation = &object.spec.validation;
    let (roots, unresolved) = match &*validation.well_known {
        "System" => (Ok(None), None),
        "" => {
            let from = (Kind::BackendTlsPolicy, &*object.meta.namespace);
            let (key, fault) =
                certificates.roots(objects, from, &validation.ca_certificate_refs, "InvalidKind");
            let missing = Fault::new("NoValidCACertificate", "there is no CA to check backends with");
            (key.map(Some).ok_or(missing), fault)
        }
        _ => (
            Err(Fault::new("Invalid", "wellKnownCACertificates must be System")),
            None,
        ),
    };
    let names = || validation.subject_alt_names.iter();
    let tls = roots.map(|roots| BackendTls {
        hostname: validation.hostname.clone(),
        roots,
        dns_names: names().filter_map(|name| name.hostname.clone()).collect(),
        uris: names().filter_map(|name| name.uri.clone()).collect(),
    });
    Policy {
        tls,
        unresolved,
        detached: None,
    }
}

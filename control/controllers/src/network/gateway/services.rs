//! The Services of Gateways. None has endpoints, so the Service proxy does not listen for them.
//!
//! With a pool, each Gateway owns a LoadBalancer Service, through which its address is allocated and
//! announced. One more Service tells nodes that there are Gateways.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::{
    api::core::v1::{Service, ServicePort},
    apimachinery::pkg::{apis::meta::v1::OwnerReference, util::intstr::IntOrString},
};
use skiff_gateway::{Fault, GROUP, Gateway, Meta, Resolution};
use skiff_protocol::gateway::{MARKER_SERVICE, SERVICE_ANNOTATION, Socket};
use skiff_protocol::names::load_balancer::FROM_POOL;
use skiff_support::chain;

use crate::{
    DeleteOptions, Pool,
    machinery::{Client, Error, Object},
    network::loadbalancer::{Refusal, pool_address},
};

const NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
const MAX_LABEL_LENGTH: usize = 63;

/// Whether this controller created the Service.
pub fn is_managed(service: &Service) -> bool {
    owner(service).is_some() || (service.namespace(), service.name()) == MARKER_SERVICE
}

/// Returns the UID of the Gateway for which this controller created the Service.
fn owner(service: &Service) -> Option<&str> {
    service.annotations().get(SERVICE_ANNOTATION)?;
    let owner = service.controller().filter(|owner| owner.kind == "Gateway")?;
    Some(&owner.uid)
}

fn ports(sockets: BTreeSet<Socket>) -> Option<Vec<ServicePort>> {
    let port = |Socket { port, udp, .. }| {
        let protocol = if udp { "udp" } else { "tcp" };
        ServicePort {
            name: Some(format!("{protocol}-{port}")),
            protocol: Some(protocol.to_uppercase()),
            port: port.into(),
            target_port: Some(IntOrString::Int(port.into())),
            ..ServicePort::default()
        }
    };
    (!sockets.is_empty()).then(|| sockets.into_iter().map(port).collect())
}

async fn write(client: &Client, old: Option<&Service>, new: &Service) -> Result<(), Error> {
    match old {
        Some(old) if old == new => Ok(()),
        Some(old) => client.patch(old, new, "").await.map(drop),
        None => client.create(new).await.map(drop),
    }
}

#[expect(clippy::disallowed_fields, reason = "it writes the cluster IP")]
pub async fn reconcile_marker(client: &Client, resolution: &Resolution) -> Result<(), Error> {
    let (namespace, name) = MARKER_SERVICE;
    let old = client.caches.services.get(namespace, name);
    if resolution.gateways.is_empty() {
        return match old.filter(|old| old.annotations().contains_key(SERVICE_ANNOTATION)) {
            Some(old) => client.delete(&*old, DeleteOptions::default()).await,
            None => Ok(()),
        };
    }
    let mut new = old.as_deref().cloned().unwrap_or_default();
    new.metadata.namespace = Some(namespace.to_owned());
    new.metadata.name = Some(name.to_owned());
    new.annotations_mut()
        .insert(SERVICE_ANNOTATION.to_owned(), String::new());
    let served = resolution.gateways.iter().filter(|gateway| gateway.is_served);
    let spec = new.spec.get_or_insert_default();
    spec.cluster_ip = Some("None".to_owned());
    spec.ports = ports(
        served
            .flat_map(Gateway::sockets)
            .filter(|socket| socket.address.is_none())
            .collect(),
    );
    write(client, old.as_deref(), &new).await
}

/// Returns the Services to delete: those of Gateways that another controller has taken over, or all if there
/// is no pool. The garbage collector deletes the Services of deleted Gateways. A Gateway whose class is only
/// missing keeps its address.
pub fn unused(client: &Client, resolution: &Resolution, has_pool: bool) -> Vec<Arc<Service>> {
    let services = &client.caches.services;
    let mut unused: Vec<_> = if has_pool {
        resolution
            .foreign_gateways
            .iter()
            .flat_map(|uid| services.naming_controller(uid))
            .collect()
    } else {
        resolution
            .gateways
            .iter()
            .flat_map(|gateway| services.owned_by(&gateway.meta().namespace, &gateway.meta().uid))
            .collect()
    };
    unused.retain(|service| owner(service).is_some() && !services.is_deleting(service));
    unused
}

/// Creates or updates the Service of a Gateway. An unavailable address is not requested, so the Gateway keeps
/// the one that it has.
#[expect(clippy::disallowed_fields, reason = "it writes the type")]
pub async fn allocate(client: &Client, pool: &Pool, gateway: &Gateway) -> Result<(), Fault> {
    let meta = gateway.meta();
    let mut owned = client
        .caches
        .services
        .owned_by(&meta.namespace, &meta.uid)
        .into_iter();
    let old = owned.find(|service| owner(service).is_some());
    let mut new = old.as_deref().cloned().unwrap_or_else(|| empty_service(meta));
    set_metadata(&mut new, gateway);
    let spec = new.spec.get_or_insert_default();
    spec.type_ = Some("LoadBalancer".to_owned());
    spec.allocate_load_balancer_node_ports = Some(false);
    spec.ports = ports(gateway.sockets()).or(spec.ports.take());
    let may_allocate = gateway.may_allocate() && spec.ports.is_some();
    let requested = gateway.requested_address.map(|ip| ip.to_string());
    let mut outcome = Ok(());
    if may_allocate && spec.load_balancer_ip != requested {
        outcome = request(&mut new, requested, pool, &client.caches.services.all());
    }
    if old.is_some() || may_allocate && outcome.is_ok() {
        // A conflict is no fault: the cache is about to show the other writer's change, which causes another
        // reconcile.
        if let Err(error) = write(client, old.as_deref(), &new).await
            && !error.is_conflict()
        {
            return Err(Fault::new("NoResources", chain(&error)));
        }
    }
    outcome?;
    let mut conditions = new
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    match conditions.find(|known| known.type_ == FROM_POOL && known.status == "False") {
        Some(refused) => Err(Fault::new("AddressNotAssigned", &refused.message)),
        None => Ok(()),
    }
}

/// Sets the address that a Service requests, unless the pool would refuse it.
fn request(
    service: &mut Service,
    address: Option<String>,
    pool: &Pool,
    all: &[Arc<Service>],
) -> Result<(), Fault> {
    let mut asking = service.clone();
    asking
        .spec
        .get_or_insert_default()
        .load_balancer_ip
        .clone_from(&address);
    if let Some(ip) = &address {
        let mut others = all
            .iter()
            .filter(|other| owner(other).is_some())
            .flat_map(|other| &other.spec);
        let problem = match pool.choose(&asking, all) {
            // Another Service's request counts only for an address that this one does not hold yet.
            Ok(chosen) if pool_address(service) == Some(chosen) => None,
            Ok(_) if others.all(|other| other.load_balancer_ip != address) => None,
            Ok(_) | Err(Refusal::Taken(..) | Refusal::NotShared(..)) => Some(format!("{ip} is in use")),
            Err(_) => Some(format!("{ip} is not in the pool {pool}")),
        };
        if let Some(message) = problem {
            return Err(Fault::new("AddressNotUsable", message));
        }
    }
    *service = asking;
    Ok(())
}

fn empty_service(gateway: &Meta) -> Service {
    let mut service = Service::default();
    service.metadata.namespace = Some(gateway.namespace.clone());
    // The name includes a part of the UID, so that no user's Service has it.
    service.metadata.name = Some(format!(
        "gateway-{:.46}-{:.8}",
        gateway.name.replace('.', "-"),
        gateway.uid
    ));
    service.metadata.owner_references = Some(vec![OwnerReference {
        api_version: format!("{GROUP}/v1"),
        kind: "Gateway".to_owned(),
        name: gateway.name.clone(),
        uid: gateway.uid.clone(),
        controller: Some(true),
        block_owner_deletion: None,
    }]);
    service
}

/// Copies `spec.infrastructure` to the Service once per generation, so as not to fight with other clients
/// that label Services.
fn set_metadata(service: &mut Service, gateway: &Gateway) {
    let meta = gateway.meta();
    let generation = gateway.meta().generation.to_string();
    if service.annotations().get(SERVICE_ANNOTATION) == Some(&generation) {
        return;
    }
    let [mut labels, mut annotations] = gateway.infrastructure().map(Clone::clone);
    if meta.name.len() <= MAX_LABEL_LENGTH {
        labels.insert(NAME_LABEL.to_owned(), meta.name.clone());
    }
    annotations.insert(SERVICE_ANNOTATION.to_owned(), generation);
    service.metadata.labels = Some(labels);
    service.metadata.annotations = Some(annotations);
}

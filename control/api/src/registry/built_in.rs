//! Built-in objects that clients expect but the server can work without: the ServiceCIDR `kubernetes`, the
//! Service `kube-dns`, the IngressClass `skiff`, and the flow control configuration. Unlike those of
//! `bootstrap`, a failure to create them does not keep the server from becoming ready.

use std::{net::Ipv4Addr, time::Duration};

use futures::future::join_all;
use serde_json::{Value, json};
use skiff_protocol::names::{class_alias, cluster_dns, service_cidr::DEFAULT as DEFAULT_RANGE};
use skiff_resources::{
    Part,
    kinds::{flow_control, ingress},
    value::list,
};

use super::{DeleteOptions, Registry, RequestContext, Target, bootstrap, default_class, kind_objects, meta};
use crate::{Component, DualRange, status::Status};

const INTERVAL: Duration = Duration::from_secs(60);
/// Bounds the wait for an admission webhook or a quorum.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The offset of the cluster DNS address in the IPv4 Service range.
const DNS_OFFSET: u32 = 10;
const NETWORKING: &str = "networking.k8s.io";

/// Creates the objects again after their deletion, while this server is the leader, until the future is
/// dropped.
pub(crate) async fn keep(registry: &Registry, disabled: &[Component], class_aliases: Option<bool>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if registry.store().leadership().borrow().is_leader {
            create_missing(registry, disabled, class_aliases).await;
        }
    }
}

/// Creates the objects that do not exist, and logs failures. If `class_aliases` is given, also marks the
/// built-in classes accordingly.
pub(crate) async fn create_missing(registry: &Registry, disabled: &[Component], class_aliases: Option<bool>) {
    let ranges = *registry.service_cidr;
    let mut objects = flow_control::built_in();
    objects.push(service_cidr(ranges));
    if registry.profile().has_additions {
        objects.push(dns_service(ranges));
    }
    let has_ingress = !disabled.contains(&Component::Ingress);
    if has_ingress {
        objects.extend(missing_ingress_class(registry));
    }
    let writes = async {
        let creates = objects
            .into_iter()
            .map(|object| bootstrap::ensure(registry, object));
        let (mut results, kind_result) = futures::join!(join_all(creates), kind_objects::ensure(registry));
        results.push(kind_result);
        results.push(mark_range_ready(registry).await);
        if !has_ingress {
            results.push(remove_ingress_class(registry).await);
        }
        if let Some(is_on) = class_aliases {
            let marks = [
                mark_aliases(
                    registry,
                    (NETWORKING, "ingressclasses"),
                    ingress::BUILT_IN_CLASS,
                    is_on,
                ),
                mark_aliases(
                    registry,
                    ("storage.k8s.io", "storageclasses"),
                    default_class::NAME,
                    is_on,
                ),
            ];
            results.extend(join_all(marks).await);
        }
        results.into_iter().collect::<Result<(), Status>>()
    };
    let written = tokio::time::timeout(TIMEOUT, writes).await;
    if let Err(error) = written.unwrap_or_else(|_| Err(Status::unavailable("timed out"))) {
        tracing::warn!(%error, "creating a built-in object failed");
    }
}

/// Returns the built-in IngressClass unless it exists. It is not the default if some Ingress names no class,
/// because another controller may be serving that one.
fn missing_ingress_class(registry: &Registry) -> Option<Value> {
    if registry
        .peek(NETWORKING, "ingressclasses", "", ingress::BUILT_IN_CLASS)
        .is_some()
    {
        return None;
    }
    let ingresses = registry.all_or_error(registry.built_in(NETWORKING, "ingresses").ok()?, "");
    // An unreadable Ingress may name no class.
    let is_default =
        ingresses.is_ok_and(|all| all.iter().all(|object| ingress::class_name(object).is_some()));
    Some(
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {"name": ingress::BUILT_IN_CLASS, "annotations": {(ingress::DEFAULT_ANNOTATION): is_default.to_string()}},
        "spec": {"controller": ingress::BUILT_IN_CONTROLLER}}),
    )
}

/// Sets whether a class stands in for the classes of kind and k3s. The setting is stored, so it holds for all
/// servers and in backups.
async fn mark_aliases(
    registry: &Registry,
    (group, plural): (&str, &str),
    name: &str,
    is_on: bool,
) -> Result<(), Status> {
    let is_marked = |class: &Value| {
        class_alias::is_on(class["metadata"]["annotations"][class_alias::ANNOTATION].as_str())
    };
    let live = registry.peek(group, plural, "", name);
    let Some(live) = live.filter(|live| is_marked(live) != is_on) else {
        return Ok(());
    };
    let mut new = (*live).clone();
    new["metadata"]["annotations"][class_alias::ANNOTATION] = is_on.to_string().into();
    let target = Target::new(registry.built_in(group, plural)?, "", name);
    update(registry, &target, Part::Main, new).await
}

/// Updates an object. A concurrent writer wins.
async fn update(registry: &Registry, target: &Target<'_>, part: Part, new: Value) -> Result<(), Status> {
    match registry
        .update(&RequestContext::server(), target, part, new)
        .await
    {
        Err(status) if status.code != 409 => Err(status),
        _ => Ok(()),
    }
}

/// Deletes the built-in IngressClass, but not another controller's class of the same name.
async fn remove_ingress_class(registry: &Registry) -> Result<(), Status> {
    let plural = "ingressclasses";
    let name = ingress::BUILT_IN_CLASS;
    let live = registry.peek(NETWORKING, plural, "", name);
    if live.is_none_or(|live| live["spec"]["controller"] != ingress::BUILT_IN_CONTROLLER) {
        return Ok(());
    }
    let target = Target::new(registry.built_in(NETWORKING, plural)?, "", name);
    match registry
        .delete(&RequestContext::server(), &target, &DeleteOptions::default())
        .await
    {
        Err(status) if status.code != 404 => Err(status),
        _ => Ok(()),
    }
}

fn service_cidr(ranges: DualRange) -> Value {
    let mut cidrs = vec![ranges.v4.trunc().to_string()];
    cidrs.extend(ranges.v6.map(|range| range.trunc().to_string()));
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": {"name": DEFAULT_RANGE}, "spec": {"cidrs": cidrs}})
}

async fn mark_range_ready(registry: &Registry) -> Result<(), Status> {
    let live = registry.peek(NETWORKING, "servicecidrs", "", DEFAULT_RANGE);
    let Some(live) = live.filter(|live| list(live, "status.conditions").is_empty()) else {
        return Ok(());
    };
    let mut new = (*live).clone();
    new["status"] = json!({"conditions": [{"type": "Ready", "status": "True", "reason": "Configured",
        "message": "Cluster IPs are allocated from this range", "lastTransitionTime": meta::rfc3339(meta::now())}]});
    let target = Target::new(registry.built_in(NETWORKING, "servicecidrs")?, "", DEFAULT_RANGE);
    update(registry, &target, Part::Status, new).await
}

/// Returns the Service of cluster DNS. It has no selector and no endpoints: every node answers at this
/// address itself.
fn dns_service(ranges: DualRange) -> Value {
    let address = Ipv4Addr::from_bits(ranges.v4.network().to_bits().saturating_add(DNS_OFFSET));
    let (key, value) = cluster_dns::LABEL;
    let labels = json!({key: value, "kubernetes.io/cluster-service": "true"});
    let ports = cluster_dns::PORTS
        .map(|(name, protocol)| json!({"name": name, "port": cluster_dns::PORT, "protocol": protocol}));
    json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": cluster_dns::SERVICE, "namespace": cluster_dns::NAMESPACE, "labels": labels},
        "spec": {"clusterIP": address.to_string(), "ports": ports}})
}

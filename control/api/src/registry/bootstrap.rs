//! The bootstrap objects of every cluster: namespaces, roles and bindings, priority classes, and the service
//! `kubernetes`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use serde_json::{Value, json};
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;
use skiff_resources::Part;
use skiff_store::Op;
use skiff_support::Backoff;

use super::{Registry, RequestContext, Target, meta};
use crate::{AUTHORITIES, keyspace, status::Status};

const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// Creates missing objects and reconciles roles. Retries until it succeeds, which can take a while at a start
/// without quorum.
pub(crate) async fn run(registry: &Registry, advertise: SocketAddr) {
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(5));
    while let Err(error) = everything(registry, advertise).await {
        tracing::warn!(%error, "failed to create the bootstrap objects; retrying");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn everything(registry: &Registry, advertise: SocketAddr) -> Result<(), Status> {
    registry.fresh(None).await?;
    registry.store_version().await?;
    let namespaces = NAMESPACES.into_iter().map(namespace);
    ensure_all(registry, namespaces.collect()).await?;
    let mut rest = skiff_auth::bootstrap::objects();
    rest.extend(priority_classes());
    futures::try_join!(ensure_all(registry, rest), super::default_class::ensure(registry))?;
    registry.adopt_outside_ports().await?;
    ensure_service(registry, advertise).await
}

fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

fn priority_classes() -> Vec<Value> {
    [
        ("system-cluster-critical", 2_000_000_000),
        ("system-node-critical", 2_000_001_000),
    ]
    .map(|(name, value)| {
        json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
                "value": value, "preemptionPolicy": "PreemptLowerPriority",
                "description": format!("Used for system critical pods ({name}).")})
    })
    .into()
}

/// Creates objects concurrently, so that they share log writes.
async fn ensure_all(registry: &Registry, objects: Vec<Value>) -> Result<(), Status> {
    let writes = objects.into_iter().map(|object| ensure(registry, object));
    futures::future::try_join_all(writes).await.map(|_| ())
}

/// Creates an object unless it exists. An existing role or binding gets the rules and subjects that it lacks,
/// and a role loses the rules that an earlier release granted in excess.
pub(super) async fn ensure(registry: &Registry, object: Value) -> Result<(), Status> {
    let kind = object["kind"].as_str().unwrap_or_default();
    let Some(resource) = registry.kind(object["apiVersion"].as_str().unwrap_or_default(), kind) else {
        // The resource is not served, so there is nothing to create.
        return Ok(());
    };
    let namespace = meta::namespace(&object).to_owned();
    let name = meta::name(&object).to_owned();
    let target = Target::new(resource, &namespace, &name);
    let Some(entry) = registry.store().get(&target.key()) else {
        return match registry
            .create(&RequestContext::server(), resource, &namespace, object)
            .await
        {
            Err(status) if status.reason == "AlreadyExists" => Ok(()),
            other => other.map(|_| ()),
        };
    };
    // An unreadable one is logged, and created again at the first start after its deletion.
    let Ok(live) = registry.parse(&entry) else {
        return Ok(());
    };
    if resource.group != "rbac.authorization.k8s.io" || live["metadata"]["annotations"][AUTOUPDATE] == "false"
    {
        return Ok(());
    }
    let fields = ["rules", "aggregationRule", "subjects"];
    let differs = |f: &&str| !object[*f].is_null() && object[*f] != live[*f];
    if !fields.iter().any(differs) {
        return Ok(());
    }
    // Rules and subjects that an administrator added stay (Kubernetes, "Auto-reconciliation").
    let mut new = (*live).clone();
    let mut has_retired = false;
    if let Some(rules) = new.get_mut("rules").and_then(Value::as_array_mut) {
        let retired = skiff_auth::bootstrap::retired_rules(&name);
        for rule in rules.extract_if(.., |rule| retired.contains(rule)) {
            tracing::info!(role = name, %rule, "removing a rule that an earlier release put into a default role");
            has_retired = true;
        }
    }
    for field in ["rules", "subjects"] {
        let mut merged: Vec<Value> = new[field].as_array().cloned().unwrap_or_default();
        for item in object[field].as_array().into_iter().flatten() {
            if !merged.contains(item) {
                merged.push(item.clone());
            }
        }
        if !merged.is_empty() {
            new[field] = json!(merged);
        }
    }
    if !object["aggregationRule"].is_null() {
        new["aggregationRule"] = object["aggregationRule"].clone();
    }
    match registry
        .update(&RequestContext::server(), &target, Part::Main, new)
        .await
    {
        // The other writer may have left the retired rules in place, so their removal is repeated.
        Err(status) if status.code == 409 && !has_retired => Ok(()),
        other => other.map(|_| ()),
    }
}

/// Creates the service `kubernetes` at the first service address and, in a single-member cluster, its
/// endpoint.
async fn ensure_service(registry: &Registry, advertise: SocketAddr) -> Result<(), Status> {
    let cidr = registry.service_cidr.v4;
    let first = std::net::Ipv4Addr::from(u32::from(cidr.network()) + 1);
    let labels = json!({"component": "apiserver", "provider": "kubernetes"});
    let service = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": labels},
        "spec": {"type": "ClusterIP", "clusterIP": first.to_string(), "sessionAffinity": "None",
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": advertise.port()}]}});
    ensure(registry, service).await?;
    // With several members, the leader publishes the endpoints.
    if registry.store().members().borrow().voters.len() > 1 {
        return Ok(());
    }
    registry.publish_servers(&[advertise], &[]).await
}

impl Registry {
    /// Publishes the API servers as the endpoints of the service `kubernetes`. Servers on another port than
    /// the first get their own slice, since a slice has one list of ports. Also publishes the trusted CAs
    /// (see [`AUTHORITIES`]), or keeps the stored ones if none are given.
    ///
    /// # Errors
    /// 503 without quorum; 409 after a concurrent write, which may have stored something else.
    pub async fn publish_servers(
        &self,
        servers: &[SocketAddr],
        authorities: &[String],
    ) -> Result<(), Status> {
        let Some(first) = servers.first() else {
            return Ok(());
        };
        let mut by_port: BTreeMap<u16, Vec<String>> = BTreeMap::new();
        for server in servers {
            by_port
                .entry(server.port())
                .or_default()
                .push(server.ip().to_string());
        }
        let ports = |port: u16| json!([{"name": "https", "port": port, "protocol": "TCP"}]);
        let subsets: Vec<Value> = by_port
            .iter()
            .map(|(port, ips)| {
                let addresses: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
                json!({"addresses": addresses, "ports": ports(*port)})
            })
            .collect();
        let mut objects = vec![json!({"apiVersion": "v1", "kind": "Endpoints",
            "metadata": {"name": "kubernetes", "namespace": "default",
                "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
            "subsets": subsets})];
        for (port, ips) in &by_port {
            let name = if *port == first.port() {
                "kubernetes".to_owned()
            } else {
                format!("kubernetes-{port}")
            };
            let endpoints: Vec<Value> = ips
                .iter()
                .map(|ip| json!({"addresses": [ip], "conditions": {"ready": true}}))
                .collect();
            let mut slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {"name": name, "namespace": "default",
                    "labels": {SERVICE_NAME: "kubernetes"}},
                "addressType": if first.is_ipv4() { "IPv4" } else { "IPv6" },
                "endpoints": endpoints, "ports": ports(*port)});
            if !authorities.is_empty() {
                slice["metadata"]["annotations"] = json!({ (AUTHORITIES): authorities.join(",") });
            }
            objects.push(slice);
        }
        let mut wanted = BTreeSet::new();
        for object in objects {
            let kind = object["kind"].as_str().unwrap_or_default();
            let Some(resource) = self.kind(object["apiVersion"].as_str().unwrap_or_default(), kind) else {
                continue;
            };
            let name = meta::name(&object).to_owned();
            let target = Target::new(resource, "default", &name);
            wanted.insert(target.key());
            put(self, &target, object).await?;
        }
        self.delete_other_slices(&wanted).await
    }

    /// Deletes the slices of servers on ports that no server has any more.
    async fn delete_other_slices(&self, wanted: &BTreeSet<bytes::Bytes>) -> Result<(), Status> {
        let slices = self.built_in("discovery.k8s.io", "endpointslices")?;
        let page = self.scan(super::key(slices, "default", "kubernetes"))?;
        for entry in page.entries.iter().filter(|entry| !wanted.contains(&entry.key)) {
            // An unreadable slice stays, because it may not be the servers'.
            let Ok(live) = self.parse(entry) else { continue };
            if live["metadata"]["labels"][SERVICE_NAME] != "kubernetes" {
                continue;
            }
            keyspace::commit(
                self.store(),
                Some(keyspace::unchanged(entry)),
                Op::Delete(entry.key.clone(), None),
            )
            .await?;
        }
        Ok(())
    }
}

/// Writes a server-generated object without validation: on a machine without a network the server has a
/// loopback address, which no client may set.
async fn put(registry: &Registry, target: &Target<'_>, mut object: Value) -> Result<(), Status> {
    let key = target.key();
    let live = registry.store().get(&key);
    target.resource.strategy.default(&mut object);
    let compare = keyspace::unchanged_or_absent(key.clone(), live.as_ref());
    // An unreadable one is replaced: all of it is derived from the list of members.
    match live.and_then(|entry| registry.parse(&entry).ok()) {
        Some(live) => {
            let annotations = &live["metadata"]["annotations"];
            if object["metadata"]["annotations"].is_null() && !annotations.is_null() {
                meta::metadata(&mut object).insert("annotations".into(), annotations.clone());
            }
            if has_same_content(&live, &object) {
                return Ok(());
            }
            for field in ["uid", "creationTimestamp", "managedFields"] {
                if let Some(value) = live["metadata"].get(field) {
                    meta::metadata(&mut object).insert(field.into(), value.clone());
                }
            }
        }
        None => {
            let metadata = meta::metadata(&mut object);
            metadata.insert("uid".into(), json!(meta::new_uid()));
            metadata.insert("creationTimestamp".into(), json!(meta::rfc3339(meta::now())));
        }
    }
    let value = registry.codec().encode(target.resource, &key, &object)?;
    Ok(keyspace::commit(registry.store(), Some(compare), Op::Put(key, value)).await?)
}

fn has_same_content(a: &Value, b: &Value) -> bool {
    ["/subsets", "/endpoints", "/ports", "/metadata/annotations"]
        .iter()
        .all(|field| a.pointer(field) == b.pointer(field))
}

//! Tests with generated histories that a namespace keeps its address of the pool and its ports, whatever
//! another namespace does.

use std::{collections::BTreeSet, time::Duration};

use k8s_openapi::api::core::v1::Service;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use skiff_protocol::gateway::SERVICE_ANNOTATION;

use super::pool;
use crate::{DeleteOptions, machinery::Object as _, testing::Cluster};

const ADDRESS: &str = "192.0.2.1";
const SETTLE: Duration = Duration::from_secs(30);

/// Returns a Service that shares [`ADDRESS`] with all namespaces.
fn sharing(namespace: &str, name: &str, ports: &[i32]) -> Value {
    let annotations = json!({"metallb.io/allow-shared-ip": "k", "skiff.dev/shared-with": "*"});
    let ports = Value::from_iter(ports.iter().map(|port| json!({"port": port, "protocol": "TCP"})));
    json!({
        "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
        "spec": {"type": "LoadBalancer", "loadBalancerIP": ADDRESS, "ports": ports},
    })
}

/// Returns the ports of [`ADDRESS`] that a Service's status grants, or `None` if it has another address or
/// none.
fn granted(service: &Service) -> Option<BTreeSet<i32>> {
    let entry = pool::ingress(service).filter(|entry| entry.ip.as_deref() == Some(ADDRESS))?;
    let ports = entry.ports.iter().flatten().filter(|port| port.error.is_none());
    Some(ports.map(|port| port.port).collect())
}

fn asked(service: &Service) -> BTreeSet<i32> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| port.port).collect()
}

fn some_ports(random: &mut StdRng) -> Vec<i32> {
    let count = random.random_range(1..3);
    [1, 2, 3, 4, 5].sample(random, count).copied().collect()
}

/// Creates, edits or deletes a Service of `red`. Unless red `may_withdraw`, it goes on admitting others to
/// the address.
fn act(cluster: &Cluster, random: &mut StdRng, may_withdraw: bool) {
    let name = *["first", "second", "third"].choose(random).unwrap();
    let api = &cluster.api;
    let new = sharing("red", name, &some_ports(random));
    if api.one::<Service>("red", name).is_none() {
        api.put::<Service>(new);
        return;
    }
    let edit = random.random_range(0..if may_withdraw { 12 } else { 8 });
    if edit == 0 {
        api.remove::<Service>("red", name, &DeleteOptions::default());
        return;
    }
    api.change::<Service>("red", name, |service| {
        service["spec"] = new["spec"].clone();
        service["metadata"]["annotations"] = new["metadata"]["annotations"].clone();
        match edit {
            1 => service["metadata"]["finalizers"] = json!(["example.com/stay"]),
            2 => service["spec"]["loadBalancerIP"] = json!(*["", "192.0.2.2"].choose(random).unwrap()),
            3 => {
                service["spec"]["type"] = json!("ClusterIP");
                service["status"]["loadBalancer"] = json!({});
            }
            8 => service["metadata"]["annotations"] = json!({}),
            9 => service["metadata"]["annotations"]["skiff.dev/shared-with"] = json!(""),
            10 => service["metadata"]["annotations"][SERVICE_ANNOTATION] = json!("1"),
            11 => service["spec"]["externalTrafficPolicy"] = json!("Local"),
            _ => {}
        }
    });
}

/// Rewrites all statuses as release 0.4.0 stored them.
fn forget_records(cluster: &Cluster) {
    for service in cluster.api.all::<Service>() {
        cluster
            .api
            .change::<Service>(service.namespace(), service.name(), |service| {
                service["status"]["loadBalancer"]["ingress"][0]["ports"] = Value::Null;
                service["status"]["conditions"][0]["reason"] = json!("Allocated");
            });
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_keeps_its_address_and_its_ports_whatever_another_does() {
    for seed in skiff_test_skip::sample(0..40) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new();
        cluster.pool = Some("192.0.2.1-192.0.2.2".parse().unwrap());
        let api = cluster.api.clone();
        cluster.start();
        // Red's Service is older than blue's in either case. A guest has the address only while the owner
        // consents.
        let is_lent = seed % 2 == 0;
        let founder = (!is_lent).then(|| sharing("blue", "founder", &[9]));
        for service in founder
            .into_iter()
            .chain([sharing("red", "first", &[1]), sharing("blue", "web", &[2])])
        {
            api.put::<Service>(service);
            cluster.settle(SETTLE).await;
        }
        if random.random_bool(0.5) {
            cluster.stop().await;
            forget_records(&cluster);
            cluster.start();
            cluster.settle(SETTLE).await;
        }
        if !is_lent {
            api.remove::<Service>("blue", "founder", &DeleteOptions::default());
        }
        for namespace in ["red", "blue"] {
            api.delay_writes(namespace, Duration::from_millis(random.random_range(0..200)));
        }
        let web = || api.one::<Service>("blue", "web").unwrap();
        let mut held = BTreeSet::from([2]);
        for step in 0..40 {
            match random.random_range(0..10) {
                0 => cluster.restart().await,
                1 => {
                    let ports = sharing("", "", &some_ports(&mut random))["spec"]["ports"].take();
                    api.change::<Service>("blue", "web", |service| service["spec"]["ports"] = ports);
                }
                _ => act(&cluster, &mut random, !is_lent),
            }
            tokio::time::sleep(Duration::from_millis(random.random_range(0..300))).await;
            let now =
                granted(&web()).unwrap_or_else(|| panic!("seed {seed}, step {step}: blue lost the address"));
            assert!(
                (&held & &asked(&web())).is_subset(&now),
                "seed {seed}, step {step}: {held:?} became {now:?}"
            );
            held = &now & &asked(&web());
            let all = Vec::from_iter(api.all::<Service>().iter().filter_map(granted).flatten());
            assert_eq!(
                BTreeSet::from_iter(&all).len(),
                all.len(),
                "seed {seed}, step {step}"
            );
        }
        // In the end a port is refused only if another Service has it, and a refusal is reported.
        cluster.settle(SETTLE).await;
        let services = api.all::<Service>();
        let in_use = BTreeSet::from_iter(services.iter().filter_map(granted).flatten());
        for service in &services {
            let Some(own) = granted(service) else { continue };
            let asked = asked(service);
            let status = json!(service.status).to_string();
            assert!(
                own.is_subset(&asked) && asked.is_subset(&in_use),
                "seed {seed}: {status}"
            );
            assert_eq!(
                status.contains("PortNotAllocated"),
                own != asked,
                "seed {seed}: {status}"
            );
        }
        cluster.stop().await;
    }
}

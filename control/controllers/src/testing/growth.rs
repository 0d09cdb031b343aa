//! The cost of all controllers and the scheduler, as the lists of a tenant's objects grow.

use std::time::Duration;

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Namespace, Pod},
    discovery::v1::EndpointSlice,
};
use serde_json::{Value, json};
use skiff_growth::{Meter, Objects, Scenario, sample};

use super::Cluster;
use crate::ResourceName;

/// Creates the objects in a cluster of two nodes, and lets their pods start. The cost includes that of the
/// in-memory API, which is proportional to the writes.
fn reconcile(objects: &Objects, meter: &mut Meter) -> Cluster {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    let _entered = runtime.enter();
    let pause = |seconds| runtime.block_on(tokio::time::sleep(Duration::from_secs(seconds)));
    let mut cluster = Cluster::new();
    cluster.has_autoscaler = objects.sent()[0]["kind"] == "HorizontalPodAutoscaler";
    cluster.node("n1", "64");
    cluster.node("n2", "64");
    cluster
        .api
        .put::<Namespace>(json!({"metadata": {"name": "tenant"}}));
    for object in objects.stored() {
        let text = |field: &str| object[field].as_str().unwrap();
        let row = skiff_resources::find_kind(text("apiVersion"), text("kind")).unwrap();
        let resource = ResourceName {
            group: &row.group,
            version: &row.version,
            plural: &row.plural,
        };
        cluster.api.insert(resource, object.clone()).unwrap();
    }
    meter.measure("create", || {
        cluster.start();
        pause(2);
    });
    cluster.agents(|_| true);
    // A CronJob is due within a minute, for which the nodes' Leases must stay fresh.
    let rounds = if objects.sent()[0]["kind"] == "CronJob" {
        30
    } else {
        1
    };
    for _ in 0..rounds {
        cluster.beat("n1");
        cluster.beat("n2");
        meter.measure("run", || pause(2));
    }
    cluster
}

/// Returns a driver which checks that the controllers act on the objects of its first run, before any growth.
/// A growth may well prevent a pod, as a DaemonSet's node selector does.
fn driver() -> impl FnMut(&Objects, &mut Meter) {
    let mut has_acted = false;
    move |objects, meter| {
        let api = reconcile(objects, meter).api;
        has_acted |= match objects.sent()[0]["kind"].as_str() {
            Some("Service") => !api.all::<EndpointSlice>().is_empty(),
            Some("CronJob") => !api.all::<Job>().is_empty(),
            _ => !api.all::<Pod>().is_empty(),
        };
        assert!(has_acted, "the controllers have created nothing");
    }
}

/// Makes a copy of a pod one that is running.
fn run(index: usize, pod: &mut Value) {
    let ip = format!("10.43.{}.{}", index / 250, 1 + index % 250);
    pod["spec"]["nodeName"] = "n1".into();
    pod["status"] = json!({"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
        "conditions": [{"type": "Ready", "status": "True"}]});
}

fn quota() -> Value {
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shared", "namespace": "tenant"},
        "spec": {"hard": {"pods": "10000", "requests.cpu": "100", "requests.storage": "1Ti", "services": "10"}}})
}

#[test]
fn workloads_cost_what_their_size_suggests() {
    for (workload, template) in [
        (sample("Deployment"), "Deployment.spec.template"),
        (sample("ReplicaSet"), "ReplicaSet.spec.template"),
        (
            sample("ReplicationController"),
            "ReplicationController.spec.template",
        ),
        (sample("StatefulSet"), "StatefulSet.spec.template"),
        (sample("DaemonSet"), "DaemonSet.spec.template"),
        (sample("Job"), "Job.spec.template"),
        (sample("CronJob"), "CronJob.spec.jobTemplate.spec.template"),
    ] {
        Scenario::new(1)
            .grow(workload)
            .skip_pairs_within(template)
            .check(driver());
    }
}

#[test]
fn a_pod_is_scheduled_and_counted_at_the_cost_that_its_size_suggests() {
    let scenario = Scenario::new(3).grow(sample("Pod")).copies("Pod", run);
    scenario
        .with(quota())
        .with(sample("PodDisruptionBudget"))
        .check(driver());
}

#[test]
fn endpoints_cost_what_a_service_and_its_pods_suggest() {
    let mut service = sample("Service");
    service["spec"]["clusterIP"] = "10.96.0.20".into();
    service["spec"]["ipFamilies"] = json!(["IPv4"]);
    Scenario::new(2)
        .grow(service)
        .grow_only(sample("Pod"), &["metadata.labels", "spec.containers.ports"])
        .copies("Pod", run)
        .with(quota())
        .check(driver());
}

#[test]
fn a_budget_costs_what_its_selector_and_its_pods_suggest() {
    Scenario::new(2)
        .grow(sample("PodDisruptionBudget"))
        .grow_only(sample("Pod"), &["metadata.labels"])
        .copies("Pod", run)
        .check(driver());
}

#[test]
fn other_objects_cost_what_their_size_suggests() {
    for object in [
        sample("HorizontalPodAutoscaler"),
        sample("Ingress"),
        sample("PersistentVolumeClaim"),
        sample("ServiceAccount"),
        sample("Secret"),
        sample("ConfigMap"),
    ] {
        Scenario::new(1)
            .grow(object)
            .with(sample("Deployment"))
            .with(quota())
            .check(driver());
    }
}

//! The dask-kubernetes operator, installed by its own Helm chart, turns a DaskCluster into Deployments that
//! compute.
//!
//! `SKIFF_DASK_VERSION` is the version of the pip package.

use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, User, eventually, need, run};

use super::{explained, kopf_image, requested};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_dask_cluster_becomes_deployments_that_compute;
}

const IMAGE: &str = "localhost/dask:v1";
/// The chart's place in the pip package.
const CHART: &str = "dask_kubernetes/operator/deployment/helm/dask-kubernetes-operator";

fn a_dask_cluster_becomes_deployments_that_compute(user: User) -> Result<()> {
    let Some(version) = requested("SKIFF_DASK_VERSION") else {
        return Ok(());
    };
    need("helm")?;
    let lan = Lan::new()?;
    let requirement = format!("dask-kubernetes=={}", version.display());
    let image = kopf_image(&requirement, &["-m", "dask_kubernetes.operator.controller"])?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    image.import(&host, IMAGE)?;
    let ns = host.namespace()?;
    explained(
        &ns,
        install(&host, &ns, &requirement).and_then(|()| exercise(&ns)),
    )
}

fn install(host: &Host, ns: &Namespace<'_>, requirement: &str) -> Result<()> {
    let package = tempfile::tempdir()?;
    let mut pip = Command::new("/usr/bin/python3");
    pip.args(["-m", "pip", "install", "--no-deps", requirement, "--target"]);
    run(pip.arg(package.path()))?.succeeds()?;
    let mut helm = host.link().netns().command("helm");
    helm.args(["install", "operator", "--namespace", ns.name()])
        .arg(package.path().join(CHART))
        .arg("--set=image.name=localhost/dask,image.tag=v1")
        .env("KUBECONFIG", host.kubeconfig())
        .env("HOME", host.home());
    run(&mut helm)?.succeeds().map(drop)
}

fn dask_cluster() -> Value {
    let pod = |command: &[&str]| json!({"terminationGracePeriodSeconds": 0, "containers": [{"name": "dask", "image": IMAGE, "command": command}]});
    let selector = json!({"dask.org/cluster-name": "sum", "dask.org/component": "scheduler"});
    let ports = json!([{"name": "tcp-comm", "port": 8786}, {"name": "http-dashboard", "port": 8787}]);
    json!({
        "apiVersion": "kubernetes.dask.org/v1", "kind": "DaskCluster", "metadata": {"name": "sum"},
        "spec": {
            "scheduler": {"spec": pod(&["dask", "scheduler"]), "service": {"type": "ClusterIP", "selector": selector, "ports": ports}},
            "worker": {"replicas": 1, "spec": pod(&["dask", "worker", "--no-nanny", "--name", "$(DASK_WORKER_NAME)"])},
        },
    })
}

/// Waits until the cluster has this many Deployments, each with an available pod.
fn wait_deployments(ns: &Namespace<'_>, count: usize) -> Result<()> {
    eventually("the cluster's Deployments", || {
        let list = ns
            .kubectl("get deployments -l dask.org/cluster-name=sum -o json")
            .succeeds()?;
        let list: Value = serde_json::from_str(&list)?;
        let items = list["items"].as_array().into_iter().flatten();
        let available = items.map(|item| item["status"]["availableReplicas"] == 1);
        same(available.collect(), vec![true; count])
    })
}

fn exercise(ns: &Namespace<'_>) -> Result<()> {
    ns.apply(&[dask_cluster()])?;
    wait_deployments(ns, 2)?;
    // Not `status.phase`: two of the operator's handlers race to write it.
    eventually("the operator to see the scheduler's Service", || {
        let log = ns
            .kubectl("logs deployment/operator-dask-kubernetes-operator")
            .succeeds()?;
        has(
            &log,
            &["Handler 'handle_scheduler_service_status/status' succeeded"],
        )
    })?;
    ns.kubectl("scale daskworkergroup sum-default --replicas=2")
        .succeeds()?;
    wait_deployments(ns, 3)?;
    let script = "from distributed import Client; c = Client('sum-scheduler:8786', timeout=60); c.wait_for_workers(2); print(c.submit(sum, range(101)).result())";
    let sum = ns.kubectl(["exec", "deployment/sum-scheduler", "--", "python3", "-c", script]);
    same(sum.succeeds()?.trim(), "5050")?;
    ns.kubectl("delete daskcluster sum --timeout=60s").succeeds()?;
    wait_deployments(ns, 0)
}

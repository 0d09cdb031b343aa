//! Preemption, RuntimeClass and the scheduler's part in binding volumes.

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, User, eventually, has_condition, shell_pod};

use crate::{has, has_columns, same};

skiff_tests::cases! {
    shared: a_runtime_class_is_applied_and_an_unknown_handler_never_runs, a_static_volume_is_bound_for_its_first_pod,
        a_pod_with_a_resource_claim_does_not_start_on_a_named_node;
    ordinary: a_higher_priority_preempts_and_takes_the_room;
}

fn field(ns: &Namespace<'_>, object: &str, path: &str) -> Result<String> {
    ns.kubectl(format!("get {object} -o jsonpath={path}")).succeeds()
}

fn wait_for_event(ns: &Namespace<'_>, pod: &str, parts: &[&str]) -> Result<()> {
    let events = format!("get events --field-selector involvedObject.name={pod}");
    eventually("the event", || {
        has(&ns.kubectl(events.as_str()).succeeds()?, parts)
    })
}

fn a_higher_priority_preempts_and_takes_the_room(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let node = field(&ns, "nodes", "{.items[0].metadata.name}")?;
    let capacity = json!({"status": {"capacity": {"example.com/slot": "2"}}}).to_string();
    ns.kubectl(["patch", "node", &node, "--subresource=status", "-p", &capacity])
        .succeeds()?;
    let class = |name: &str, value: i32| json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": value});
    let pod = |name: &str, class: &str| {
        let script = "trap 'until [ -e /dev/shm/go ]; do sleep 0.05; done; exit' TERM; echo up; while :; do sleep 0.05; done";
        let mut pod = shell_pod(name, &image, script);
        pod["spec"]["priorityClassName"] = json!(class);
        pod["spec"]["terminationGracePeriodSeconds"] = json!(120);
        pod["spec"]["containers"][0]["resources"] = json!({"limits": {"example.com/slot": "1"}});
        pod
    };
    let mut polite = class("polite", 9);
    polite["preemptionPolicy"] = json!("Never");
    let mut low = pod("low", "low");
    low["metadata"]["finalizers"] = json!(["example.com/keep"]);
    ns.apply(&[
        class("low", 1),
        class("high", 5),
        polite,
        low,
        pod("peer", "high"),
    ])?;
    ns.wait_ready("peer")?;
    eventually("the signal handler", || {
        has(&ns.kubectl("logs low").succeeds()?, &["up"])
    })?;

    let mut impolite = pod("polite", "polite");
    impolite["spec"]["preemptionPolicy"] = json!("PreemptLowerPriority");
    has(
        &ns.kubectl_with_input("create -f -", impolite.to_string())
            .fails(1)?,
        &["computed Never"],
    )?;
    ns.apply(&[pod("polite", "polite")])?;
    wait_for_event(&ns, "polite", &["not eligible due to preemptionPolicy=Never"])?;
    ns.kubectl("delete pod polite").succeeds()?;

    ns.apply(&[pod("urgent", "high")])?;
    wait_for_event(&ns, "low", &["Preempted by pod", &format!("on node {node}")])?;
    same(
        field(&ns, "pod/urgent", "{.status.nominatedNodeName}/{.spec.nodeName}")?,
        format!("{node}/"),
    )?;
    // The container may end before the command's exit code is reported.
    let _ = ns.kubectl("exec low -- touch /dev/shm/go");
    ns.wait_ready("urgent")?;
    same(
        field(&ns, "pod/urgent", "{.status.nominatedNodeName}")?.as_str(),
        "",
    )?;
    anyhow::ensure!(
        has_condition(&ns.get::<Pod>("low")?, "DisruptionTarget"),
        "the victim lost its condition"
    );
    ns.kubectl("delete pod peer urgent --grace-period=1 --wait=false")
        .succeeds()?;
    Ok(())
}

fn a_runtime_class_is_applied_and_an_unknown_handler_never_runs(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let name = |class: &str| format!("{}-{class}", ns.name());
    let with_class = |class: &str, handler: &str, cpu: &str| -> [Value; 2] {
        let mut pod = shell_pod(class, &image, "echo ran");
        pod["spec"]["runtimeClassName"] = json!(name(class));
        let class = json!({
            "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name(class)}, "handler": handler,
            "overhead": {"podFixed": {"cpu": cpu}}, "scheduling": {"nodeSelector": {"kubernetes.io/os": "linux"}},
        });
        [class, pod]
    };
    ns.apply(
        &[
            with_class("plain", "crun", "1m"),
            with_class("gvisor", "runsc", "1m"),
            with_class("heavy", "runc", "9k"),
        ]
        .concat(),
    )?;
    has_columns(&ns.kubectl("get runtimeclasses").succeeds()?, "NAME,HANDLER,AGE")?;
    has(&ns.wait_succeeded("plain")?, &["ran"])?;
    has(
        &field(&ns, "pod/plain", "{.spec.overhead}{.spec.nodeSelector}")?,
        &["1m", "linux"],
    )?;
    wait_for_event(&ns, "heavy", &["1 Insufficient cpu"])?;
    wait_for_event(
        &ns,
        "gvisor",
        &["FailedCreatePodSandBox", "no runtime for \"runsc\" is configured"],
    )?;
    same(
        field(
            &ns,
            "pod/gvisor",
            "{.status.phase}{.status.containerStatuses[*].containerID}",
        )?
        .as_str(),
        "Pending",
    )?;
    ns.kubectl("delete pods --all").succeeds()?;
    ns.kubectl(format!(
        "delete runtimeclass {}",
        ["plain", "gvisor", "heavy"].map(name).join(" ")
    ))
    .succeeds()?;
    Ok(())
}

fn a_static_volume_is_bound_for_its_first_pod(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let class = ns.name();
    let volume = |os: &str, size: &str| {
        let term =
            json!({"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": [os]}]});
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": format!("{class}-{os}")},
            "spec": {"storageClassName": class, "accessModes": ["ReadWriteOncePod"], "capacity": {"storage": size},
                     "hostPath": {"path": "/usr"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
        })
    };
    let pod = |name: &str| {
        let mut pod = shell_pod(name, &image, "sleep 600");
        pod["spec"]["volumes"] =
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data", "readOnly": true}}]);
        pod
    };
    let waiting = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": class},
        "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
    });
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    ns.apply(&[waiting, volume("windows", "1Gi"), claim, pod("first")])?;
    wait_for_event(
        &ns,
        "first",
        &["didn't find available persistent volumes to bind"],
    )?;
    ns.apply(&[volume("linux", "2Gi")])?;
    ns.wait_pod("first", "to be scheduled", |pod| {
        has_condition(pod, "PodScheduled")
    })?;
    same(
        field(&ns, "pvc/data", "{.spec.volumeName}")?,
        format!("{class}-linux"),
    )?;

    ns.apply(&[pod("second")])?;
    wait_for_event(&ns, "second", &["ReadWriteOncePod access mode already in-use"])?;
    ns.kubectl("delete pod first").succeeds()?;
    ns.wait_pod("second", "to be scheduled", |pod| {
        has_condition(pod, "PodScheduled")
    })?;
    ns.kubectl(format!(
        "delete --wait=false pod/second pvc/data pv/{class}-linux pv/{class}-windows sc/{class}"
    ))
    .succeeds()?;
    Ok(())
}

fn a_pod_with_a_resource_claim_does_not_start_on_a_named_node(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut pod = shell_pod("p", &cluster.image("v1")?, "echo ran");
    pod["spec"]["nodeName"] = field(&ns, "nodes", "{.items[0].metadata.name}")?.into();
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "absent"}]);
    ns.apply(&[pod])?;
    wait_for_event(&ns, "p", &["resourceClaims are not supported"])?;
    same(field(&ns, "pod/p", "{.status.phase}")?.as_str(), "Pending")?;
    ns.kubectl("delete pod p").succeeds().map(drop)
}

//! Fields whose effect no test of a larger feature shows. `control/resources/verdicts` names these tests.

use std::{fs, net::IpAddr};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{AttachParams, AttachedProcess, Patch, PatchParams};
use serde_json::{Value, json};
use skiff_tests::{Cluster, deadline, eventually, shell_pod};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::{has, same};

skiff_tests::cases! {
    shared:
        a_pod_gets_the_data_of_a_secret_and_can_refuse_service_links,
        readiness_needs_its_successes_and_streams_take_their_options,
        an_ephemeral_container_has_its_own_command_user_and_target,
        a_volume_whose_root_has_the_group_is_skipped_only_on_request,
        a_host_path_of_another_type_is_not_mounted,
        a_node_reports_its_address_and_why_it_is_ready;
}

fn a_pod_gets_the_data_of_a_secret_and_can_refuse_service_links(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "data": {"WORD": "c2VzYW1l"}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db"}, "spec": {"ports": [{"port": 81}]}}),
    ])?;
    // The first pod shows that the node knows the Service when the second one starts.
    for (name, has_links) in [("linked", true), ("unlinked", false)] {
        let mut pod = shell_pod(name, &cluster.image("v1")?, "env");
        pod["spec"]["enableServiceLinks"] = json!(has_links);
        pod["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "s"}}]);
        ns.apply(&[pod])?;
        let environment = ns.wait_succeeded(name)?;
        has(&environment, &["WORD=sesame\n", "KUBERNETES_SERVICE_PORT=443"])?;
        same(environment.contains("DB_SERVICE_PORT=81"), has_links)?;
    }
    Ok(())
}

async fn first_line(mut process: AttachedProcess) -> Result<String> {
    let mut output = BufReader::new(process.stdout().context("the output")?);
    let mut line = String::new();
    tokio::time::timeout(deadline(), output.read_line(&mut line)).await??;
    Ok(line)
}

fn readiness_needs_its_successes_and_streams_take_their_options(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut pod = shell_pod(
        "p",
        &cluster.image("v1")?,
        "while true; do echo tick; sleep 0.1; done",
    );
    pod["spec"]["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["sh", "-c", "echo >>/tmp/probes"]}, "periodSeconds": 1, "successThreshold": 3});
    ns.apply(&[pod])?;
    ns.wait_ready("p")?;
    let probes = ns.exec("p", None, &["cat", "/tmp/probes"])?.lines().count();
    ensure!(probes >= 3, "the pod was ready after {probes} probes");

    let pods = ns.api::<Pod>();
    cluster.block_on(async {
        let options = || AttachParams::default().stdout(true).stderr(false);
        let command = ["sh", "-c", "test -t 1 && echo terminal || echo pipe"];
        for (has_terminal, expected) in [(true, "terminal\r\n"), (false, "pipe\n")] {
            let process = pods.exec("p", command, &options().tty(has_terminal)).await?;
            same(first_line(process).await?.as_str(), expected)?;
        }
        has(&first_line(pods.attach("p", &options()).await?).await?, &["tick"])
    })
}

fn an_ephemeral_container_has_its_own_command_user_and_target(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    ns.apply(&[shell_pod("p", &image, "exec sleep 4321")])?;
    ns.wait_ready("p")?;
    let command = ["sh", "-c", "grep Uid /proc/self/status; ps -o pid,args"];
    let patch = Patch::Strategic(
        json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": image,
        "command": command, "securityContext": {"runAsUser": 1000}, "targetContainerName": "main"}]}}),
    );
    let pods = ns.api::<Pod>();
    cluster.block_on(pods.patch_ephemeral_containers("p", &PatchParams::default(), &patch))?;
    eventually("its log", || {
        has(
            &ns.kubectl("logs p -c debug").succeeds()?,
            &["Uid:\t1000", "sleep 4321"],
        )
    })
}

fn a_volume_whose_root_has_the_group_is_skipped_only_on_request(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    ns.apply(&[json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": {
        "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Ki"}}}})])?;
    // Each pod prints the group that it finds, and leaves the file with another one than the volume's.
    let script = "touch /v/file; stat -c %g /v/file; busybox chgrp 0 /v/file";
    for (name, policy, group) in [
        ("first", "OnRootMismatch", "2000\n"),
        ("second", "OnRootMismatch", "0\n"),
        ("third", "Always", "2000\n"),
    ] {
        let mut pod = shell_pod(name, &cluster.image("v1")?, script);
        pod["spec"]["securityContext"] = json!({"fsGroup": 2000, "fsGroupChangePolicy": policy});
        pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        ns.apply(&[pod])?;
        same((name, ns.wait_succeeded(name)?.as_str()), (name, group))?;
        ns.kubectl(["delete", "pod", name]).succeeds()?;
    }
    ns.kubectl("delete pvc data --wait=false").succeeds().map(drop)
}

fn a_host_path_of_another_type_is_not_mounted(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let folder = cluster.home().join(ns.name());
    fs::create_dir_all(&folder)?;
    for (name, kind) in [("right", "Directory"), ("wrong", "File")] {
        let mut pod = shell_pod(name, &cluster.image("v1")?, "test -d /v");
        pod["spec"]["volumes"] = json!([{"name": "v", "hostPath": {"path": folder, "type": kind}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        ns.apply(&[pod])?;
    }
    ns.wait_succeeded("right")?;
    eventually("the event", || {
        let events = ns.kubectl("get events --field-selector involvedObject.name=wrong");
        has(&events.succeeds()?, &["hostPath type check failed"])
    })
}

fn a_node_reports_its_address_and_why_it_is_ready(cluster: &Cluster) -> Result<()> {
    let nodes: Value = cluster.kubectl("get nodes -o json").succeeds()?.parse()?;
    let entry = |list: &str, kind: &str| {
        let mut entries = nodes["items"][0]["status"][list].as_array().into_iter().flatten();
        entries
            .find(|entry| entry["type"] == kind)
            .context("no such entry")
    };
    let address = &entry("addresses", "InternalIP")?["address"];
    serde_json::from_value::<IpAddr>(address.clone())?;
    let ready = entry("conditions", "Ready")?;
    same(
        json!([ready["reason"], ready["message"]]),
        json!(["KubeletReady", "kubelet is posting ready status"]),
    )
}

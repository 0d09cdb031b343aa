//! A named cluster beside the unnamed one, and which of them each command means.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use serde_json::json;
use skiff_tests::{Host, Lan, User, eventually, run_with_input};

use super::{save_image, transcript::Transcript};
use crate::same;

skiff_tests::cases! {
    ordinary: commands_follow_kubeconfig_and_a_purge_refuses_to;
}

/// The kubeconfig of a cluster that is not skiff's. Nothing listens at its address.
const FOREIGN: &str = "\
apiVersion: v1
kind: Config
current-context: other
clusters: [{name: other, cluster: {server: 'https://127.0.0.1:1'}}]
users: [{name: other, user: {token: unused}}]
contexts: [{name: other, context: {cluster: other, user: other}}]
";

/// The arguments with which `skiff exec` requests the Service that only shop has.
const REQUEST: &str = "exec -- curl -sSf -m 30 --noproxy web http://web";

/// Purges the cluster shop when it is dropped, before the host checks for leftovers.
struct Shop<'h>(&'h Host);

impl Drop for Shop<'_> {
    fn drop(&mut self) {
        self.0.skiff("--name shop down --purge --yes");
    }
}

fn commands_follow_kubeconfig_and_a_purge_refuses_to(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _shop = Shop(&host);
    save_image(&host)?;
    let mut shell = Transcript::new(&host)?;

    shell.skiff("up --node-name laptop")?.succeeds()?;
    let started = shell.skiff("up --name shop --node-name till")?.succeeds()?;
    let kubeconfig = started
        .lines()
        .find_map(|line| line.strip_prefix("  export KUBECONFIG="));
    let kubeconfig = Path::new(kubeconfig.context("the next steps")?);
    shell.export_kubeconfig(kubeconfig.into());
    shell.skiff("image import web.tar --name web:v1")?.succeeds()?;
    shell.note("The user runs the imported image in shop, as the pod web with a Service and a volume.");
    run_web(&host, kubeconfig)?;
    for words in [
        "image list",
        "status",
        REQUEST,
        "volume list",
        "why service/web",
        "down --purge",
        "down --purge --yes",
        "clusters",
        "up --name shop --cluster-domain other",
        "volume export a/b --name shop",
        "image list --name typo",
    ] {
        shell.skiff(words)?;
    }

    shell.write("other.yaml", FOREIGN)?;
    shell.export_kubeconfig(host.home().join("other.yaml"));
    shell.note("These commands mean the unnamed cluster, which has no image, pod or volume.");
    for words in ["image list", "status", "volume list"] {
        shell.skiff(words)?;
    }

    shell.export_kubeconfig(kubeconfig.into());
    for words in [
        "--name shop down --purge",
        "down --purge",
        "--name shop down --purge",
        "clusters",
    ] {
        shell.skiff(words)?;
    }
    shell.export_kubeconfig(host.home().join("other.yaml"));
    for words in ["down --purge", "clusters"] {
        shell.skiff(words)?;
    }
    shell.check("two_clusters")?;
    same(
        fs::read_to_string(host.home().join("other.yaml"))?.as_str(),
        FOREIGN,
    )
}

/// Runs `web:v1` in shop without pulling it, and waits until its Service answers.
fn run_web(host: &Host, kubeconfig: &Path) -> Result<()> {
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {"app": "web"}}, "spec": {
            "terminationGracePeriodSeconds": 0,
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
            "containers": [{"name": "web", "image": "web:v1", "imagePullPolicy": "Never",
                "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}},
    ]});
    let mut create = host.kubectl_command("create -f -");
    create.env("KUBECONFIG", kubeconfig);
    run_with_input(&mut create, objects.to_string().as_bytes())?.succeeds()?;
    eventually("the Service of shop", || {
        host.skiff(format!("--name shop {REQUEST}")).succeeds()
    })?;
    Ok(())
}

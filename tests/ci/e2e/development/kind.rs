//! skiff under the name `kind`.

use std::fs;

use anyhow::Result;
use skiff_tests::{Host, Lan, Output, User, run};

use super::Named;
use crate::{has, same};

skiff_tests::cases! {
    own: a_script_for_kind_passes, pods_reach_their_node_and_not_the_users_machine;
    ordinary: a_cluster_keeps_its_nodes_and_kind_deletes_only_its_own,
        a_cluster_of_kind_ends_with_the_throw_away_cluster_around_it;
}

/// Runs a shell command in the home directory, with the links first in `PATH`. A Docker that is installed
/// behind them finds no engine.
pub(super) fn shell(host: &Host, line: &str) -> Result<Output> {
    let script = format!("cd && PATH=$HOME/bin:$PATH && {line}");
    run(&mut host.users_command("/bin/sh".as_ref(), ["-c", &script])?)
}

fn link(host: &Host) -> Result<()> {
    host.skiff("kind link ~/bin").succeeds().map(drop)
}

/// Runs a script that gets an image's archive, and that must leave no cluster and no process.
fn script_passes(user: User, script: &str) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let named = Named(&host);
    link(&host)?;
    fs::write(host.home().join("job.sh"), script)?;
    let image_script = include_str!("../../../../examples/hello-image.sh");
    fs::write(host.home().join("image.sh"), image_script)?;
    let output = shell(&host, "sh image.sh hello.tar && bash job.sh hello.tar")?;
    has(&output.succeeds()?, &["passed"])?;
    same(named.list()?.len(), 0)?;
    same(host.processes(), Vec::new())
}

fn a_script_for_kind_passes(user: User) -> Result<()> {
    script_passes(user, include_str!("kind.sh"))
}

fn pods_reach_their_node_and_not_the_users_machine(user: User) -> Result<()> {
    script_passes(user, include_str!("kind_machine.sh"))
}

fn a_cluster_keeps_its_nodes_and_kind_deletes_only_its_own(user: User) -> Result<()> {
    const REAL: &str = "apiVersion: v1\nkind: Config\nclusters:\n- name: kind-real\n  cluster: {server: 'https://127.0.0.1:1'}\n";
    const CLASH: &str = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\nnetworking: {apiServerPort: 7000}\n\
        nodes: [{extraPortMappings: [{containerPort: 80, hostPort: 7000}]}]\n";
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let named = Named(&host);
    link(&host)?;
    fs::write(host.home().join("real"), REAL)?;
    user.own(&host.home().join("real"))?;
    let refusal = shell(&host, "kind create cluster --name real --kubeconfig real")?.fails(1)?;
    has(&refusal, &["a real kind"])?;
    fs::write(host.home().join("clash"), CLASH)?;
    let refusal = shell(&host, "kind create cluster --config clash")?.fails(1)?;
    has(&refusal, &["is the port of the API"])?;
    same(named.list()?.len(), 0)?;

    host.skiff("up --name kind-mine").succeeds()?;
    shell(&host, "kind create cluster --name mine")?.fails(1)?;
    shell(&host, "kind create cluster")?.succeeds()?;
    host.skiff("down --name kind-kind").succeeds()?;
    host.skiff("up --name kind-kind").succeeds()?;
    let nodes = shell(&host, "kind get clusters && kubectl get nodes -o name")?.succeeds()?;
    same(nodes.as_str(), "kind\nnode/kind-control-plane\n")?;

    let delete = "kind delete cluster -n mine && kind delete cluster -n real --kubeconfig real && kind delete clusters -A";
    shell(&host, delete)?.succeeds()?;
    same(fs::read_to_string(host.home().join("real"))?.as_str(), REAL)?;
    same(named.list()?.len(), 1)?;
    host.skiff("status --name kind-mine").succeeds().map(drop)
}

fn a_cluster_of_kind_ends_with_the_throw_away_cluster_around_it(user: User) -> Result<()> {
    // The first command would change the kubeconfig of the throw-away cluster.
    const SCRIPT: &str = "set -e
        if kind create cluster; then exit 1; fi
        kind create cluster --kubeconfig inner
        kubectl --kubeconfig inner get nodes -o name";
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let named = Named(&host);
    link(&host)?;
    fs::write(host.home().join("script"), SCRIPT)?;
    let output = shell(&host, "$(readlink bin/kind) with -- sh script")?;
    has(&output.stderr, &["unset KUBECONFIG"])?;
    has(&output.succeeds()?, &["node/kind-control-plane"])?;
    same(named.list()?.len(), 0)?;
    same(host.processes(), Vec::new())
}

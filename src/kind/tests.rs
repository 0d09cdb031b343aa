//! Tests of the translation, and of the boundary between kind's clusters and the user's others.

use std::fs;

use anyhow::Result;
use clap::{CommandFactory as _, Parser as _};

use super::{
    args::Cli,
    cluster::{Claim, Cluster},
    config,
};
use crate::paths::{Paths, names};

fn plan(body: &str) -> Result<config::Plan> {
    let text = format!("kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n{body}");
    config::Plan::new(config::parse(&text)?, None, "")
}

#[test]
fn flags_are_spelled_as_go_takes_them() {
    Cli::command().debug_assert();
    for line in [
        "kind create cluster -v 3 --name a --name=b --wait 1m30s --retain --config=- --image= --kubeconfig=",
        "kind -q create cluster --wait 0 --retain=false -n a",
        "kind load docker-image a b --nodes x,y --name a",
        "kind delete clusters -A",
    ] {
        assert!(Cli::try_parse_from(line.split(' ')).is_ok(), "{line}");
    }
    assert!(Cli::try_parse_from("kind create cluster --wait 60".split(' ')).is_err());
}

#[test]
fn nodes_have_kinds_names_and_only_a_lone_control_plane_runs_pods() {
    let several =
        plan("name: a\nnodes: [{role: worker}, {}, {role: worker}, {role: control-plane}]").unwrap();
    let nodes = Vec::from_iter(
        several
            .nodes
            .iter()
            .map(|node| (node.name.as_str(), node.taints.len())),
    );
    assert_eq!(
        nodes,
        [
            ("a-control-plane", 1),
            ("a-control-plane2", 1),
            ("a-worker", 0),
            ("a-worker2", 0)
        ]
    );
    assert_eq!(several.arguments()[..2], ["--nodes=4", "--servers=2"]);
    let one = plan("nodes:\nnetworking:\nfeatureGates:\n").unwrap();
    assert_eq!(one.nodes[0].name, "kind-control-plane");
    assert!(one.nodes[0].taints.is_empty() && one.warnings.is_empty());
}

#[test]
fn patches_reach_the_nodes_whose_kubeadm_would_read_them() {
    let plan = plan(
        r#"
kubeadmConfigPatches:
- |
  kind: InitConfiguration
  nodeRegistration: {taints: [], kubeletExtraArgs: {node-labels: "first=true"}}
- |
  kind: JoinConfiguration
  nodeRegistration:
    taints: [{key: gpu, effect: NoSchedule}]
    kubeletExtraArgs: [{name: node-labels, value: "a=1,b=2"}, {name: v, value: "4"}]
kubeadmConfigPatchesJSON6902:
- {group: kubeadm.k8s.io, version: v1beta3, kind: ClusterConfiguration, patch: '[{op: add, path: /apiServer/certSANs/-, value: docker}]'}
containerdConfigPatches:
- |
  [plugins."io.containerd.grpc.v1.cri".registry.mirrors."docker.io"]
    endpoint = ["http://localhost:5001", "http://kind-registry:5000"]
  [plugins."io.containerd.grpc.v1.cri".registry.configs."r.test".auth]
    password = "hunter2"
nodes:
- role: control-plane
- {role: worker, labels: {version: 1.10, ready: yes}}
"#,
    )
    .unwrap();
    let labels = |index: usize| {
        Vec::from_iter(
            plan.nodes[index]
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        )
    };
    assert_eq!(labels(0), ["first=true"]);
    assert_eq!(labels(1), ["a=1", "b=2", "ready=yes", "version=1.10"]);
    assert!(plan.nodes[0].taints.is_empty());
    assert_eq!(plan.nodes[1].taints, ["gpu=:NoSchedule"]);
    assert_eq!(
        plan.arguments()[4..],
        [
            "--tls-san=docker",
            "--registry-mirror=docker.io=http://localhost:5001"
        ]
    );
    let warnings = plan.warnings.join("\n");
    for part in ["kubeletExtraArgs.v has", "name of a container", "auth.password"] {
        assert!(warnings.contains(part), "{warnings}");
    }
    assert!(!warnings.contains("hunter2"));
}

#[test]
fn a_setting_that_would_mislead_a_test_is_refused_by_name() {
    for (body, name) in [
        ("networking: {disableDefaultCNI: true}", "disableDefaultCNI"),
        ("networking: {kubeProxyMode: none}", "kubeProxyMode"),
        ("networking: {ipFamily: ipv6}", "ipFamily"),
        ("featureGates: {Gate: false}", "featureGates.Gate"),
        ("runtimeConfig: {api/beta: false}", "runtimeConfig.api/beta"),
        ("nodes: [{role: worker}]", "control-plane"),
        (
            "nodes: [{extraPortMappings: [{containerPort: 1, protocol: SCTP}]}]",
            "SCTP",
        ),
        ("nodes: [{extraMount: []}]", "extraMount"),
        (
            "kubeadmConfigPatches: ['{kind: ClusterConfiguration, apiServer: {extraArgs: {oidc-client-id: a}}}']",
            "oidc-client-id",
        ),
        (
            "kubeadmConfigPatches: ['{kind: ClusterConfiguration, scheduler: {extraArgs: [{name: feature-gates, value: \"A=true,B=false\"}]}}']",
            "feature-gates.B",
        ),
        (
            "kubeadmConfigPatches: ['{kind: KubeletConfiguration, featureGates: {Gate: false}}']",
            "featureGates.Gate",
        ),
    ] {
        let refusal = format!("{:#}", plan(body).err().expect(body));
        assert!(refusal.contains(name), "{refusal}");
    }
}

#[test]
fn only_a_claimed_directory_is_a_cluster_of_kind() {
    let dir = tempfile::tempdir().unwrap();
    let base = Paths::new(dir.path().join("data"), dir.path().join("run"));
    let cluster = |name| Cluster::new(&base, name).unwrap();
    let users = cluster("mine");
    fs::create_dir_all(&users.paths.data).unwrap();
    fs::write(users.paths.node_kubeconfig(), "").unwrap();
    let claim = |name, flag: &str| cluster(name).lock().unwrap().claim(&[flag.to_owned()]);
    assert!(claim("mine", "a").is_err() && !users.exists().unwrap());

    // A claim that was killed does not block the next one.
    fs::create_dir(&cluster("v1.2").paths.data).unwrap();
    fs::write(cluster("v1.2").paths.data.join("kind-name.77.tmp"), "").unwrap();
    assert_eq!(claim("v1.2", "a").unwrap(), Claim::New);
    fs::write(cluster("v1.2").paths.node_kubeconfig(), "").unwrap();
    // Only the same command continues a cluster, and only until it is finished.
    let is_refused =
        |flag| claim("v1.2", flag).is_err_and(|error| error.to_string().contains("already exist"));
    assert!(is_refused("b"));
    assert_eq!(claim("v1.2", "a").unwrap(), Claim::Resumed);
    cluster("v1.2").lock().unwrap().finish().unwrap();
    assert!(is_refused("a"));
    assert!(claim("v1--2", "a").is_err() && !cluster("v1--2").exists().unwrap());
    // A copy of the directory keeps the name of its original.
    fs::write(users.paths.data.join(names::KIND), "v1.2").unwrap();
    let listed = Vec::from_iter(Cluster::all(&base).unwrap().into_iter().map(|found| found.name));
    assert_eq!(listed, ["v1.2"]);
    for name in ["", "..", "a/b", "A", &["a"; 24].join(".")] {
        assert!(Cluster::new(&base, name).is_err(), "{name}");
    }
}

#[test]
fn the_link_replaces_no_file() {
    let dir = tempfile::tempdir().unwrap();
    super::link(&dir.path().join("new")).unwrap();
    super::link(&dir.path().join("new")).unwrap();
    let real = dir.path().join("kind");
    fs::write(&real, "real").unwrap();
    assert!(super::link(dir.path()).is_err());
    assert_eq!(fs::read_to_string(real).unwrap(), "real");
}

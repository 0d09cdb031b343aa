//! Tests of the translation.

use std::fs;

use super::*;
use crate::paths::Paths;

fn plan_with_image(body: &str, image: &str) -> Result<Plan> {
    let text = format!("kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n{body}");
    let base = Paths::new("/nowhere".into(), "/nowhere/run".into());
    Plan::new(parse(&text)?, None, image, &base)
}

fn plan(body: &str) -> Result<Plan> {
    plan_with_image(body, "")
}

/// Returns the keys that give the API server these flags.
fn api_flags(flags: &str) -> String {
    format!("kubeadmConfigPatches: ['{{kind: ClusterConfiguration, apiServer: {{extraArgs: {flags}}}}}']")
}

/// Returns the flags that follow the nodes.
fn settings(plan: &Plan) -> String {
    plan.arguments()[2 + plan.nodes.len()..].join(" ")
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
            "--registry-mirror=docker.io=http://localhost:5001",
            "--registry-mirror=docker.io=http://kind-registry:5000",
            "--private-registry=/nowhere/clusters/kind-kind/kind-registries.json"
        ]
    );
    let warnings = plan.warnings.join("\n");
    assert_eq!(
        warnings,
        "JoinConfiguration.nodeRegistration.kubeletExtraArgs.v has no effect in skiff"
    );
    assert_eq!(
        plan.registries["configs"]["r.test"]["auth"]["password"],
        "hunter2"
    );
}

#[test]
fn a_setting_that_would_mislead_a_test_is_refused_by_name() {
    for (body, name) in [
        ("networking: {disableDefaultCNI: true}", "disableDefaultCNI"),
        ("networking: {kubeProxyMode: none}", "kubeProxyMode"),
        ("networking: {ipFamily: ipv6}", "ipFamily"),
        ("featureGates: {WatchList: false}", "featureGates.WatchList"),
        ("runtimeConfig: {batch/v1: false}", "runtimeConfig.batch/v1"),
        ("nodes: [{role: worker}]", "control-plane"),
        (
            "nodes: [{extraPortMappings: [{containerPort: 1, protocol: SCTP}]}]",
            "SCTP",
        ),
        ("nodes: [{extraMount: []}]", "extraMount"),
        (
            "kubeadmConfigPatches: ['{kind: ClusterConfiguration, scheduler: {extraArgs: [{name: feature-gates, value: \"A=true,WatchList=false\"}]}}']",
            "feature-gates.WatchList",
        ),
        (
            "kubeadmConfigPatches: ['{kind: KubeletConfiguration, featureGates: {WatchList: false}}']",
            "featureGates.WatchList",
        ),
    ] {
        let refusal = format!("{:#}", plan(body).err().expect(body));
        assert!(refusal.contains(name), "{refusal}");
    }
}

#[test]
fn a_flag_of_the_api_server_is_refused_by_its_value() {
    for (flag, value) in [
        ("enable-admission-plugins", "AlwaysDeny"),
        ("disable-admission-plugins", "PodSecurity"),
        ("authorization-mode", "AlwaysAllow"),
        ("anonymous-auth", "false"),
        ("admission-control-config-file", "/a"),
        ("encryption-provider-config", "/a"),
        ("of-a-later-release", "a"),
        ("authentication-config", "/etc/passwd"),
    ] {
        let refusal = plan(&api_flags(&format!("{{{flag}: {value}}}")))
            .err()
            .expect(flag);
        assert!(format!("{refusal:#}").contains(flag), "{refusal:#}");
    }
}

#[test]
fn a_request_for_what_skiff_does_anyway_is_silent() {
    for body in [
        "featureGates: {SidecarContainers: true, DynamicResourceAllocation: false, OfNoRelease: false}",
        "runtimeConfig: {api/alpha: false, apps/v1: true, batch/v1beta1: 'false'}",
        "kubeadmConfigPatches: ['{kind: InitConfiguration, nodeRegistration: {taints: null}}']",
        "kubeadmConfigPatches: ['{kind: KubeletConfiguration, failSwapOn: false, featureGates: {NodeSwap: true}}']",
        "containerdConfigPatches: [\"plugins.cri.registry.config_path = '/etc/containerd/certs.d/'\"]",
        "nodes: [{extraMounts: [{hostPath: /a, containerPath: /var/lib/kubelet/config.json}]}]",
        &api_flags(
            r#"{enable-admission-plugins: "PodSecurity,NodeRestriction", authorization-mode: "Node,RBAC"}"#,
        ),
        &api_flags("{disable-admission-plugins: AlwaysDeny, enable-aggregator-routing: true}"),
        &api_flags("[{name: service-account-signing-key-file, value: /etc/kubernetes/pki/sa.key}]"),
    ] {
        let plan = plan(body).unwrap();
        assert_eq!(
            (settings(&plan), plan.warnings),
            (String::new(), Vec::new()),
            "{body}"
        );
    }
    for body in [
        "featureGates: {DynamicResourceAllocation: true}",
        "runtimeConfig: {api/alpha: true}",
        "containerdConfigPatches: [\"plugins.cri.registry.config_path = '/etc/docker/certs.d'\"]",
        &api_flags("{api-audiences: https://other.test}"),
        &api_flags("{audit-log-path: /var/log/audit.log}"),
    ] {
        assert_eq!(plan(body).unwrap().warnings.len(), 1, "{body}");
    }
}

#[test]
fn a_later_patch_overrides_an_earlier_one_and_a_nodes_flags_stay_with_it() {
    let plan = plan(
        r#"
networking: {serviceSubnet: 10.19.0.0/16}
kubeadmConfigPatches:
- "{kind: ClusterConfiguration, networking: {serviceSubnet: 10.20.0.0/16}}"
- "{kind: KubeletConfiguration, maxPods: 40, evictionHard: {memory.available: 1Gi}}"
kubeadmConfigPatchesJSON6902:
- {kind: KubeletConfiguration, patch: '[{op: add, path: /allowedUnsafeSysctls/-, value: net.*}]'}
nodes:
- kubeadmConfigPatches:
  - "{kind: KubeletConfiguration, maxPods: 50, evictionHard: {nodefs.available: 0%}}"
- role: worker
  kubeadmConfigPatches:
  - "{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: {max-pods: '7'}}}"
  - "{kind: KubeletConfiguration, maxPods: 60, seccompDefault: false}"
- role: worker
"#,
    )
    .unwrap();
    assert_eq!(
        settings(&plan),
        "--service-cidr=10.20.0.0/16 --allowed-unsafe-sysctls=net.* \
         --eviction-hard=memory.available<1Gi,nodefs.available<0% --max-pods=50"
    );
    let own = Vec::from_iter(plan.nodes.iter().map(|node| format!("{:?}", node.settings)));
    assert_eq!(
        own,
        ["{}", r#"{"max-pods": "7", "seccomp-default": "false"}"#, "{}"]
    );
}

#[test]
fn a_file_of_the_api_server_is_found_through_its_volume_and_the_nodes_mount() {
    let dir = tempfile::tempdir().unwrap();
    let host = dir.path().display();
    fs::write(dir.path().join("policy.yaml"), "").unwrap();
    let plan = plan(&format!(
        r#"
nodes:
- extraMounts: [{{hostPath: {host}, containerPath: /on/node}}]
  kubeadmConfigPatches:
  - |
    kind: ClusterConfiguration
    apiServer:
      extraArgs: {{audit-policy-file: /in/pod/policy.yaml, audit-log-path: /in/audit.log}}
      extraVolumes:
      - {{name: logs, hostPath: /var/log/api, mountPath: /in}}
      - {{name: policy, hostPath: /on/node/policy.yaml, mountPath: /in/pod/policy.yaml}}
"#
    ))
    .unwrap();
    let log = "/nowhere/clusters/kind-kind/agent/host/var/log/api/audit.log";
    assert_eq!(
        settings(&plan),
        format!("--audit-log-path={log} --audit-policy-file={host}/policy.yaml")
    );
}

#[test]
fn the_tag_of_the_image_chooses_the_version() {
    for (image, version, warnings) in [
        ("kindest/node:v1.35.1", "1.35", 0),
        ("mirror.test:5000/node:1.34.0@sha256:1234", "1.34", 0),
        ("kindest/node@sha256:07b2536e30b803ed", "1.35", 0),
        ("kindest/node:v1.29.2", "1.34", 1),
        ("kindest/node:v1.99.0", "1.37", 1),
        ("kindest/node:latest", "1.37", 1),
        ("mirror.test:1.34/node@sha256:1234", "1.37", 1),
    ] {
        let of_node = plan(&format!("nodes: [{{image: '{image}'}}]")).unwrap();
        let of_flag = plan_with_image("nodes: [{image: 'a:v1.36.0'}, {role: worker}]", image).unwrap();
        for plan in [of_node, of_flag] {
            assert_eq!(
                settings(&plan),
                format!("--emulated-version={version}"),
                "{image}"
            );
            assert_eq!(plan.warnings.len(), warnings, "{image}");
        }
    }
    assert!(node_image::build("v1.35.1", "own/node:v1.35.1").is_ok());
    assert!(node_image::build("v1.35.1", "own/node:latest").is_err());
    assert!(node_image::build("./kubernetes", "own/node:latest").is_err());
    let raised = plan_with_image("featureGates: {MutatingAdmissionPolicy: true}", "a:v1.34.0").unwrap();
    assert_eq!(settings(&raised), "--emulated-version=1.36");
    assert_eq!(raised.warnings.len(), 1);
}

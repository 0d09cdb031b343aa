//! Translates kubeadm's `ClusterConfiguration`, which only the first node reads.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use skiff_control::standalone::Plugin;
use skiff_formats::json::entries;

use super::{text, texts, tokens, walk};
use crate::{
    envtest::judge::{self, Flag},
    kind::config::Plan,
    settings::values::{is_listed, items},
    topology::Profile,
};

pub const KIND: &str = "ClusterConfiguration";
pub(super) const API_FLAGS: &str = "ClusterConfiguration.apiServer.extraArgs";

/// The flags of the API server that are settings of the same name. Those in [`FILES`] name a file to read.
const SETTINGS: &str = "audit-log-maxage audit-log-maxbackup audit-log-maxsize oidc-client-id oidc-groups-claim \
    oidc-groups-prefix oidc-issuer-url oidc-required-claim oidc-signing-algs oidc-username-claim oidc-username-prefix \
    service-node-port-range";
const FILES: &str = "audit-policy-file authentication-config oidc-ca-file";

/// The flags for the API server's address, certificates and tokens, which a cluster chooses itself.
const CHOSEN: &str = "bind-address cert-dir client-ca-file cloud-provider secure-port \
    service-account-max-token-expiration tls-*";

/// The flags that skiff lacks, without which a test of access or auditing could pass for the wrong reason.
const UNTESTABLE: &str =
    "audit-webhook-* authentication-token-webhook-* encryption-provider-* token-auth-file";

/// The flags that kubeadm gives the API server unless a patch has them.
const KUBEADM_FLAGS: [(&str, &str); 2] = [("allow-privileged", "true"), ("authorization-mode", "Node,RBAC")];

/// The flags with which kubeadm makes the control plane use the cluster's own address, keys and ranges.
const OWN: &str = "allocate-node-cidrs=true client-ca-file=/etc/kubernetes/pki/ca.crt leader-elect=true \
    node-cidr-mask-size-ipv6=64 secure-port=6443 \
    service-account-private-key-file=/etc/kubernetes/pki/sa.key";

/// Returns the texts with which the document chooses a version, the strongest last.
pub fn versions(document: &Value) -> Result<Vec<String>> {
    let mut versions = Vec::new();
    for value in [
        &document["kubernetesVersion"],
        &document["apiServer"]["extraArgs"]["emulated-version"],
    ] {
        if !value.is_null() {
            versions.extend(texts("the version of a ClusterConfiguration", value)?);
        }
    }
    Ok(versions)
}

/// Translates the document of `node`, whose mounts are complete.
pub fn translate(plan: &mut Plan, node: &Profile, document: &Value) -> Result<()> {
    let ignored = walk(&[KIND], document, &mut |path, value| field(plan, path, value))?;
    ignored.iter().for_each(|name| plan.ignore(name));
    api_server(plan, node, &document["apiServer"]).context(API_FLAGS)
}

fn field(plan: &mut Plan, path: &[&str], value: &Value) -> Result<bool> {
    let name = path.join(".");
    match path[1..] {
        ["networking", "dnsDomain"] => plan.set("cluster-domain", &text(&name, value)?),
        ["networking", "podSubnet"] => plan.set("cluster-cidr", &text(&name, value)?),
        ["networking", "serviceSubnet"] => plan.set("service-cidr", &text(&name, value)?),
        ["apiServer", "certSANs"] => {
            for san in texts(&name, value)? {
                plan.add("tls-san", &san);
            }
        }
        ["controllerManager" | "scheduler", "extraArgs", flag] => {
            let mut is_known = true;
            for value in texts(&name, value)? {
                is_known &= controller_flag(plan, &name, flag, &value)?;
            }
            return Ok(is_known);
        }
        // A volume only matters to the flags that name a file in it.
        [_, "extraVolumes"] | ["apiServer", "extraArgs"] | ["kubernetesVersion"] => {}
        _ => return Ok(false),
    }
    Ok(true)
}

/// Translates a flag of the controller manager or the scheduler, and returns whether skiff does as it says.
fn controller_flag(plan: &mut Plan, name: &str, flag: &str, value: &str) -> Result<bool> {
    match flag {
        "feature-gates" => plan.judge_switches(name, flag, value)?,
        "cluster-cidr" => plan.set(flag, value),
        "service-cluster-ip-range" => plan.set("service-cidr", value),
        "node-cidr-mask-size" | "node-cidr-mask-size-ipv4" => plan.set("node-cidr-mask-size", value),
        "controllers" => {
            for item in items(value) {
                match item {
                    "*" | "bootstrapsigner" | "tokencleaner" => {}
                    "-horizontal-pod-autoscaler-controller" | "-horizontalpodautoscaling" => {
                        plan.add("disable", "hpa");
                    }
                    _ => plan.ignore(&format!("{name}.{item}")),
                }
            }
        }
        "config" => plan.warn(format!(
            "{name} has no effect in skiff, whose scheduler has no profiles or extenders; a second scheduler can run as a Deployment"
        )),
        _ => return Ok(is_listed(OWN, &format!("{flag}={value}"))),
    }
    Ok(true)
}

fn api_server(plan: &mut Plan, node: &Profile, server: &Value) -> Result<()> {
    let mut flags: Vec<Flag> = Vec::new();
    for (flag, values) in entries(server, "extraArgs").filter(|(_, values)| !values.is_null()) {
        for value in texts(flag, values)? {
            flags.push((flag.to_owned(), value));
        }
    }
    // An empty value is the same as no flag.
    flags.retain(|(_, value)| !value.is_empty());
    let has = |flags: &[Flag], name: &str| flags.iter().any(|(flag, _)| flag == name);
    for (flag, value) in KUBEADM_FLAGS {
        if !has(&flags, flag) {
            flags.push((flag.to_owned(), value.to_owned()));
        }
    }
    tokens::translate(plan, node, &server["extraVolumes"], &mut flags)?;
    let has_audit_log = has(&flags, "audit-policy-file") && has(&flags, "audit-log-path");
    let mut others = Vec::new();
    for (flag, value) in flags {
        let is_audit_file = ["audit-policy-file", "audit-log-path"].contains(&flag.as_str());
        if is_audit_file && !has_audit_log {
            plan.warn("there is no audit log, which needs both audit-policy-file and audit-log-path".into());
        } else if !api_setting(plan, node, server, &flag, &value)? {
            others.push((flag, value));
        }
    }
    let judgement = judge::api_server(&others, plan.version)?;
    // A cluster always restricts its nodes, as kubeadm does.
    if let Some(plugin) = judgement
        .disabled_plugins
        .iter()
        .find(|plugin| **plugin != Plugin::NodeRestriction)
    {
        bail!("--disable-admission-plugins: a cluster of skiff always runs {plugin:?}");
    }
    if !judgement.has_node_authorizer {
        plan.ignore(&format!("{API_FLAGS}.authorization-mode"));
    }
    for unmet in &judgement.unmet {
        plan.report(&format!("{API_FLAGS}.{}", unmet.flag), unmet)?;
    }
    Ok(())
}

/// Translates a flag of the API server, and returns whether it is about a setting of the cluster.
fn api_setting(plan: &mut Plan, node: &Profile, server: &Value, flag: &str, value: &str) -> Result<bool> {
    let on_node = || on_node(&server["extraVolumes"], value.as_ref());
    match (flag, value) {
        // A size of 0 stands for the default, and `versions` has read the version.
        ("audit-log-maxsize", "0") | ("emulated-version", _) => {}
        ("audit-log-path", "-") => plan.set(flag, value),
        ("audit-log-path", _) => plan.set_log(flag, node, &on_node()?)?,
        ("service-cluster-ip-range", _) => plan.set("service-cidr", value),
        ("tls-min-version", "VersionTLS12") => plan.set(flag, "1.2"),
        ("tls-min-version", "VersionTLS13") => plan.set(flag, "1.3"),
        _ if is_listed(UNTESTABLE, flag) => {
            bail!("--{flag} is not supported, and a test could pass without it")
        }
        _ if is_listed(SETTINGS, flag) => plan.add(flag, value),
        _ if is_listed(FILES, flag) => {
            let path = on_node()?;
            let Some(file) = plan.mounted_file(node, &path)? else {
                bail!("--{flag}: the node has no file {path:?}; bring it there with extraMounts");
            };
            plan.set(flag, &file);
        }
        _ if is_listed(CHOSEN, flag) => {
            // A mount can put the user's own key at kubeadm's path.
            let is_own_file = value.starts_with('/') && plan.mounted_file(node, &on_node()?)?.is_some();
            if is_own_file || !is_chosen_anyway(flag, value) {
                plan.ignore(&format!("{API_FLAGS}.{flag}"));
            }
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn is_chosen_anyway(flag: &str, value: &str) -> bool {
    match flag {
        "bind-address" => value == "0.0.0.0",
        _ => is_listed(OWN, &format!("{flag}={value}")),
    }
}

/// Returns the node's path for a path in the API server's container. kubeadm's own volumes have the same path
/// in both.
pub(super) fn on_node(volumes: &Value, path: &Path) -> Result<PathBuf> {
    ensure!(path.is_absolute(), "{path:?} is not absolute");
    let mut found = Vec::new();
    for volume in volumes.as_array().into_iter().flatten() {
        let source = volume["hostPath"].as_str().context("a volume has no hostPath")?;
        let at = volume["mountPath"]
            .as_str()
            .context("a volume has no mountPath")?;
        if let Ok(rest) = path.strip_prefix(at) {
            found.push((rest.components().count(), Path::new(source).join(rest)));
        }
    }
    let innermost = found
        .into_iter()
        .min()
        .map_or(path.to_owned(), |(_, place)| place);
    Ok(innermost.components().collect())
}

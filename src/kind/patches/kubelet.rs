//! Translates the documents that configure a node: the `KubeletConfiguration`, and the `InitConfiguration` or
//! `JoinConfiguration`, whose flags override it.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::Value;
use skiff_formats::json::entries;

use super::{gate_list, text, texts, walk};
use crate::{
    kind::config::Plan,
    settings::values::{is_listed, items, key_value},
    topology::Profile,
};

pub const KIND: &str = "KubeletConfiguration";
pub const INIT: &str = "InitConfiguration";
pub const JOIN: &str = "JoinConfiguration";

/// Each row has a field of the document, the kubelet's flag for it, and skiff's setting.
const SETTINGS: [[&str; 3]; 8] = [
    [
        "allowedUnsafeSysctls",
        "allowed-unsafe-sysctls",
        "allowed-unsafe-sysctls",
    ],
    ["evictionHard", "eviction-hard", "eviction-hard"],
    [
        "evictionPressureTransitionPeriod",
        "eviction-pressure-transition-period",
        "eviction-pressure-transition-period",
    ],
    ["maxPods", "max-pods", "max-pods"],
    ["memorySwap.swapBehavior", "", "swap-behavior"],
    ["port", "port", "kubelet-port"],
    ["resolvConf", "resolv-conf", "resolv-conf"],
    ["seccompDefault", "seccomp-default", "seccomp-default"],
];

/// The fields and flags with the values that describe skiff.
const IN_FORCE: &str = "anonymous-auth=false authentication-token-webhook=true authentication.anonymous.enabled=false \
    authentication.webhook.enabled=true authorization-mode=Webhook authorization.mode=Webhook cgroup-driver=* cgroupDriver=* \
    cpu-manager-policy=none cpuManagerPolicy=none fail-swap-on=false failSwapOn=false read-only-port=0 readOnlyPort=0 \
    resolv-conf=/etc/resolv.conf resolvConf=/etc/resolv.conf rotate-certificates=true rotateCertificates=true \
    topology-manager-policy=none topologyManagerPolicy=none";

/// Settings of a node by their names, each with one value.
pub type NodeSettings = BTreeMap<String, String>;

/// Returns the settings of the `KubeletConfiguration` of `node`, whose mounts are complete.
pub fn configuration(plan: &mut Plan, node: &Profile, document: &Value) -> Result<NodeSettings> {
    let mut settings = NodeSettings::new();
    let ignored = walk(&[KIND], document, &mut |path, value| {
        let name = path.join(".");
        let value = match path[1..] {
            ["featureGates"] => {
                plan.judge_switches(&name, "feature-gates", &gate_list(&name, value)?)?;
                return Ok(true);
            }
            ["evictionHard"] => thresholds(&name, value)?,
            ["allowedUnsafeSysctls"] => texts(&name, value)?.join(","),
            _ if value.is_object() || value.is_array() => return Ok(false),
            _ => text(&name, value)?,
        };
        set(plan, node, &mut settings, &path[1..].join("."), value)
    })?;
    ignored.iter().for_each(|name| plan.ignore(name));
    Ok(settings)
}

/// Translates the document with which `node` founds or joins the cluster.
pub fn registration(plan: &mut Plan, node: &mut Profile, kind: &str, document: &Value) -> Result<()> {
    // The taints of the kubelet's flag come on top of those that replace kubeadm's.
    let mut more_taints = Vec::new();
    let ignored = walk(&[kind], document, &mut |path, value| {
        let name = path.join(".");
        match path[1..] {
            ["nodeRegistration", "taints"] => {
                let list = value
                    .as_array()
                    .with_context(|| format!("{name} is not a list"))?;
                node.taints = list.iter().map(taint).collect::<Result<_>>().context(name)?;
            }
            ["nodeRegistration", "kubeletExtraArgs", flag] => {
                let value = texts(&name, value)?.join(",");
                if flag != "register-with-taints" {
                    return node_flag(plan, node, &name, flag, value);
                }
                more_taints.extend(items(&value).map(str::to_owned));
            }
            // skiff has no preflight checks that could fail.
            ["nodeRegistration", "ignorePreflightErrors"] => {}
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    node.taints.extend(more_taints);
    ignored.iter().for_each(|name| plan.ignore(name));
    Ok(())
}

/// Translates a flag of the kubelet, and returns whether skiff does as it says.
fn node_flag(plan: &mut Plan, node: &mut Profile, name: &str, flag: &str, value: String) -> Result<bool> {
    match flag {
        "node-labels" => {
            for label in items(&value) {
                let (key, value) = key_value(label).map_err(|fault| anyhow!("{name}: {fault}"))?;
                node.labels.insert(key, value);
            }
        }
        "feature-gates" => plan.judge_switches(name, flag, &value)?,
        _ => {
            let mut settings = NodeSettings::new();
            let is_known = set(plan, node, &mut settings, flag, value)?;
            node.settings.extend(settings);
            return Ok(is_known);
        }
    }
    Ok(true)
}

/// Adds the setting for a field or a flag, and returns whether skiff does as that says.
fn set(plan: &Plan, node: &Profile, settings: &mut NodeSettings, key: &str, value: String) -> Result<bool> {
    if is_listed(IN_FORCE, &format!("{key}={value}")) {
        return Ok(true);
    }
    if ["clusterDomain", "cluster-domain"].contains(&key) {
        return Ok(value == plan.cluster_domain());
    }
    let Some([.., setting]) = SETTINGS.iter().find(|row| row[..2].contains(&key)) else {
        return Ok(false);
    };
    let value = match (*setting, value.as_str()) {
        ("allowed-unsafe-sysctls" | "swap-behavior", "") => return Ok(true),
        ("resolv-conf", path) if !path.is_empty() => match plan.mounted_file(node, path.as_ref())? {
            Some(file) => file,
            None => return Ok(false),
        },
        _ => value,
    };
    settings.insert((*setting).to_owned(), value);
    Ok(true)
}

/// Returns a map of thresholds as `--eviction-hard` takes it.
fn thresholds(name: &str, levels: &Value) -> Result<String> {
    ensure!(levels.is_object(), "{name} is not a map");
    let mut list = Vec::new();
    for (signal, level) in entries(levels, "").filter(|(_, level)| !level.is_null()) {
        list.push(format!("{signal}<{}", text(name, level)?));
    }
    Ok(list.join(","))
}

/// Returns a taint as `--node-taint` takes it.
fn taint(taint: &Value) -> Result<String> {
    let key = taint["key"].as_str().context("a taint has no key")?;
    let effect = taint["effect"].as_str().context("a taint has no effect")?;
    let value = &taint["value"];
    ensure!(
        value.is_null() || value.is_string(),
        "the value of the taint {key} needs quotes"
    );
    Ok(format!("{key}={}:{effect}", value.as_str().unwrap_or_default()))
}

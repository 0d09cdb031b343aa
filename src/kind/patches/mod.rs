//! Translates the patches for kubeadm and containerd. Each field of a patch becomes a setting, is accepted
//! because it describes skiff, or gets a warning or a refusal. The messages name fields and not values, which
//! may be passwords.
//!
//! [`Documents`] applies a node's patches to each other. [`control_plane`] and [`kubelet`] translate the
//! result.

pub mod containerd;
pub mod control_plane;
mod documents;
pub mod kubelet;
mod tokens;

use anyhow::{Result, bail};
use serde_json::Value;
use skiff_formats::json::entries;

pub use self::documents::{Documents, JsonPatch};
use super::config::Plan;

/// Judges the documents that configure neither the control plane nor a node, such as kube-proxy's.
pub fn other_kinds(plan: &mut Plan, kinds: &Value) -> Result<()> {
    let known = [control_plane::KIND, kubelet::KIND, kubelet::INIT, kubelet::JOIN];
    for (kind, document) in entries(kinds, "").filter(|(kind, _)| !known.contains(kind)) {
        let ignored = walk(&[kind], document, &mut |path, value| match path {
            [_, "featureGates"] => {
                let name = path.join(".");
                plan.judge_switches(&name, "feature-gates", &gate_list(&name, value)?)?;
                Ok(true)
            }
            ["KubeProxyConfiguration", "mode"] => Ok(value == "iptables" || value == "nftables"),
            _ => Ok(false),
        })?;
        ignored.iter().for_each(|name| plan.ignore(name));
    }
    Ok(())
}

/// Returns the text of the field `name`, which may also be a number or a boolean.
fn text(name: &str, value: &Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        _ => bail!("{name} is not a string"),
    }
}

/// Returns the texts of a list, or the one text of another value.
fn texts(name: &str, value: &Value) -> Result<Vec<String>> {
    match value {
        Value::Array(items) => items.iter().map(|item| text(name, item)).collect(),
        _ => Ok(vec![text(name, value)?]),
    }
}

/// Returns a map of gates as `--feature-gates` takes it.
fn gate_list(name: &str, gates: &Value) -> Result<String> {
    let mut list = Vec::new();
    for (gate, value) in entries(gates, "") {
        list.push(format!("{gate}={}", text(name, value)?));
    }
    Ok(list.join(","))
}

/// Calls `translate` with the path of each value below `path`, the outer ones first. `translate` returns
/// whether it has dealt with the value. The paths of the innermost values with which it has not are returned.
fn walk(
    path: &[&str],
    value: &Value,
    translate: &mut impl FnMut(&[&str], &Value) -> Result<bool>,
) -> Result<Vec<String>> {
    if value.is_null() || translate(path, value)? {
        return Ok(Vec::new());
    }
    if !value.is_object() {
        return Ok(vec![path.join(".")]);
    }
    let mut left = Vec::new();
    for (key, value) in entries(value, "") {
        left.extend(walk(&[path, &[key]].concat(), value, translate)?);
    }
    Ok(left)
}

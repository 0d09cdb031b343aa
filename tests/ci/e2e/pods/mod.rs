//! Pods as the API describes them, in real namespaces.

mod admission;
mod certificates;
mod cleanup;
mod configuration;
mod custom_dns;
mod devices;
mod eviction;
mod fields;
mod hooks;
pub(crate) mod host;
mod images;
mod inside;
mod isolation;
mod kubelet;
mod life;
mod limits;
mod many;
mod memory;
mod network;
mod probes;
mod resize;
mod restart;
mod saved;
mod security;
mod sidecars;
mod spec;
mod storage;
mod trust_bundles;
mod users;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::PodStatus;
use serde_json::json;
use skiff_tests::Namespace;

/// Waits for a pod to fail, checks the reason and returns the status.
pub fn wait_failed(ns: &Namespace<'_>, name: &str, reason: &str) -> Result<PodStatus> {
    let pod = ns.wait_pod(name, "to fail", |pod| json!(pod.status)["phase"] == "Failed")?;
    let status = pod.status.context("a status")?;
    crate::same(status.reason.as_deref(), Some(reason))?;
    Ok(status)
}

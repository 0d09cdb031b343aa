//! Reads kind's configuration file, which [`Plan`] translates to the flags of `skiff up`. Source:
//! `pkg/apis/config/v1alpha4` of kind 0.33.

pub mod node_image;
mod plan;
#[cfg(test)]
mod tests;
mod translate;

use std::{
    collections::BTreeMap,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde::{Deserialize, Deserializer};
use skiff_formats::text_file;

pub use self::plan::Plan;
use super::patches;

const API_VERSION: &str = "kind.x-k8s.io/v1alpha4";
const MAX_BYTES: u64 = 1 << 20;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    kind: String,
    api_version: String,
    name: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    nodes: Vec<Node>,
    networking: Option<Networking>,
    #[serde(deserialize_with = "or_empty")]
    feature_gates: BTreeMap<String, bool>,
    #[serde(deserialize_with = "or_empty")]
    runtime_config: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_empty")]
    kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902", deserialize_with = "or_empty")]
    kubeadm_json_patches: Vec<patches::JsonPatch>,
    #[serde(deserialize_with = "or_empty")]
    containerd_config_patches: Vec<String>,
    #[serde(rename = "containerdConfigPatchesJSON6902", deserialize_with = "or_empty")]
    containerd_json_patches: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Node {
    role: Option<String>,
    image: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    labels: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_empty")]
    extra_mounts: Vec<Mount>,
    #[serde(deserialize_with = "or_empty")]
    extra_port_mappings: Vec<Port>,
    #[serde(deserialize_with = "or_empty")]
    kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902", deserialize_with = "or_empty")]
    kubeadm_json_patches: Vec<patches::JsonPatch>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Networking {
    ip_family: Option<String>,
    api_server_port: Option<i32>,
    api_server_address: Option<String>,
    pod_subnet: Option<String>,
    service_subnet: Option<String>,
    #[serde(rename = "disableDefaultCNI")]
    disable_default_cni: Option<bool>,
    kube_proxy_mode: Option<String>,
    dns_search: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Mount {
    container_path: PathBuf,
    host_path: PathBuf,
    read_only: Option<bool>,
    selinux_relabel: Option<bool>,
    propagation: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Port {
    container_port: u16,
    host_port: Option<i32>,
    listen_address: Option<String>,
    protocol: Option<String>,
}

/// Takes a key without a value for an empty list or map, as it is once its items are commented out.
fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

/// Reads the file of `--config`. The empty name stands for none, and `-` for standard input.
pub fn read(file: &str) -> Result<Config> {
    let read = || match file {
        "" => Ok(Config::default()),
        "-" => {
            let text = io::read_to_string(io::stdin().take(MAX_BYTES + 1))?;
            ensure!(
                text.len() as u64 <= MAX_BYTES,
                "it is larger than {MAX_BYTES} bytes"
            );
            parse(&text)
        }
        _ => parse(&text_file::read(Path::new(file), MAX_BYTES)?),
    };
    read().with_context(|| format!("--config {file:?}"))
}

fn parse(text: &str) -> Result<Config> {
    // The typed parser keeps the spelling of a label's value, such as `1.10` or `yes`, as kind does.
    let mut documents: Vec<Config> = serde_saphyr::from_multiple(text).map_err(|error| {
        match text_file::line_with_no_break_space(text) {
            Some(line) => anyhow!("line {line} has a no-break space: {}", error.without_snippet()),
            None => anyhow!("{}", error.without_snippet()),
        }
    })?;
    ensure!(documents.len() <= 1, "it has several YAML documents");
    let config = documents.pop().unwrap_or_default();
    ensure!(
        config.api_version == API_VERSION && config.kind == "Cluster",
        "expected `kind: Cluster` and `apiVersion: {API_VERSION}`"
    );
    Ok(config)
}

/// Returns a key's value, unless it is empty, which for kind is the same as no value.
fn given(value: &Option<String>) -> Option<&str> {
    value.as_deref().filter(|value| !value.is_empty())
}

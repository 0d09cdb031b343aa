//! Translates the API server's flags for ServiceAccount tokens.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skiff_control::member::default_issuer;

use super::control_plane::{API_FLAGS, on_node};
use crate::{
    envtest::judge::Flag,
    kind::config::Plan,
    settings::{read_signing_key, values::items},
    topology::Profile,
};

const SIGNING_KEY: &str = "service-account-signing-key-file";
const PUBLIC_KEYS: &str = "service-account-key-file";

/// The files of kubeadm's key pair. kubeadm makes them unless a mount has brought them.
const KUBEADM_FILES: [&str; 2] = ["/etc/kubernetes/pki/sa.key", "/etc/kubernetes/pki/sa.pub"];

/// Translates the flags for tokens, and removes them from `flags`.
pub fn translate(plan: &mut Plan, node: &Profile, volumes: &Value, flags: &mut Vec<Flag>) -> Result<()> {
    let mut issuers = take(flags, "service-account-issuer");
    for issuer in &issuers {
        plan.add("service-account-issuer", issuer);
    }
    if issuers.is_empty() {
        issuers.push(default_issuer(&plan.cluster_domain()));
    }
    for uri in take(flags, "service-account-jwks-uri") {
        plan.set("service-account-jwks-uri", &uri);
    }
    for flag in ["api-audiences", "service-account-api-audiences"] {
        let lists = take(flags, flag);
        let audiences = Vec::from_iter(lists.iter().flat_map(|list| items(list)));
        if !audiences.is_empty() && audiences != issuers {
            plan.ignore(&format!("{API_FLAGS}.{flag}"));
        }
    }

    let path = take(flags, SIGNING_KEY).pop().unwrap_or(KUBEADM_FILES[0].into());
    let mut key = None;
    if let Some(file) = users_file(plan, node, volumes, SIGNING_KEY, &path)? {
        key = Some(read_signing_key(file.as_ref())?);
        plan.set(SIGNING_KEY, &file);
    }
    let mut paths = take(flags, PUBLIC_KEYS);
    if paths.is_empty() {
        paths.push(KUBEADM_FILES[1].into());
    }
    for path in paths {
        let Some(file) = users_file(plan, node, volumes, PUBLIC_KEYS, &path)? else {
            continue;
        };
        let text = fs::read(&file).with_context(|| format!("read {file:?}"))?;
        let blocks = pem::parse_many(text).with_context(|| format!("parse {file:?}"))?;
        let is_signing_key = |block: &pem::Pem| key.as_ref().is_some_and(|key| key.is_in(block.contents()));
        ensure!(
            !blocks.is_empty() && blocks.iter().all(is_signing_key),
            "--{PUBLIC_KEYS}: {file:?} must hold only the public half of --{SIGNING_KEY}, because skiff \
             accepts no tokens that others have signed"
        );
    }
    Ok(())
}

/// Removes a flag, and returns its values.
fn take(flags: &mut Vec<Flag>, name: &str) -> Vec<String> {
    let taken = flags.extract_if(.., |(flag, _)| flag == name);
    taken.map(|(_, value)| value).collect()
}

/// Returns the host's path of the file that a flag names, or `None` for a file that kubeadm would make.
fn users_file(
    plan: &Plan,
    node: &Profile,
    volumes: &Value,
    flag: &str,
    path: &str,
) -> Result<Option<String>> {
    let path = on_node(volumes, path.as_ref())?;
    let file = plan.mounted_file(node, &path)?;
    let is_mount = node.mounts.iter().any(|mount| mount.at == path);
    let is_kubeadms = !is_mount && KUBEADM_FILES.map(Path::new).contains(&path.as_path());
    ensure!(
        file.is_some() || is_kubeadms,
        "--{flag}: the node has no file {path:?}; bring it there with extraMounts"
    );
    Ok(file)
}

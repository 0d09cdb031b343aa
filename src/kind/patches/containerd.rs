//! Translates the patches of containerd's configuration.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::{Map, Value};

use super::{text, texts, walk};
use crate::kind::config::Plan;

/// The folder in which every node looks for the `hosts.toml` of a registry.
const HOSTS_DIR: &str = "/etc/containerd/certs.d";

/// Translates the patches, once the plan has its nodes.
pub fn translate(plan: &mut Plan, patches: &[String]) -> Result<()> {
    let mut merged = Value::Null;
    for patch in patches {
        let tables: Map<String, Value> = toml::from_str(patch)?;
        json_patch::merge(&mut merged, &tables.into());
    }
    for name in walk(&[], &merged, &mut |path, value| field(plan, path, value))? {
        plan.ignore(&format!("containerd's {name}"));
    }
    Ok(())
}

/// Translates a field, and returns whether skiff does as it says.
fn field(plan: &mut Plan, path: &[&str], value: &Value) -> Result<bool> {
    match path {
        ["version"] => Ok(true),
        ["plugins", _, "enable_cdi"] => Ok(value == true),
        ["plugins", _, "registry", rest @ ..] => registry_field(plan, &path.join("."), rest, value),
        _ => Ok(false),
    }
}

fn registry_field(plan: &mut Plan, name: &str, path: &[&str], value: &Value) -> Result<bool> {
    match *path {
        ["config_path"] => {
            let dirs = text(name, value)?;
            return Ok(dirs.is_empty() || Path::new(&dirs) == Path::new(HOSTS_DIR));
        }
        ["mirrors", registry, "endpoint"] => {
            for url in texts(name, value)? {
                plan.add("registry-mirror", &format!("{registry}={url}"));
            }
        }
        ["configs", registry, "tls", "insecure_skip_verify"] => {
            if value
                .as_bool()
                .with_context(|| format!("{name} is not a boolean"))?
            {
                plan.add("insecure-registry", registry);
            }
        }
        [
            "configs",
            registry,
            "tls",
            key @ ("ca_file" | "cert_file" | "key_file"),
        ] => {
            let path = text(name, value)?;
            let mut files = Vec::new();
            for node in &plan.nodes {
                files.extend(plan.mounted_file(node, path.as_ref())?);
            }
            let Some(file) = files.into_iter().next() else {
                return Ok(false);
            };
            plan.registries["configs"][registry]["tls"][key] = file.into();
        }
        [
            "configs",
            registry,
            "auth",
            key @ ("username" | "password" | "auth" | "identitytoken"),
        ] => {
            let key = key.replace("identitytoken", "identity_token");
            plan.registries["configs"][registry]["auth"][key] = text(name, value)?.into();
        }
        _ => return Ok(false),
    }
    Ok(true)
}

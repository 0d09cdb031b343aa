//! Clusters for development and CI. Each test has a host of its own, so that it knows which ports are free.

mod aliases;
mod exec;
mod first_hour;
mod images;
mod kind;
mod kind_addresses;
mod kind_docker;
mod kind_patches;
mod kind_pulls;
mod kind_system;
mod kind_tokens;
pub mod laptop;
mod manifests;
mod named;
mod nodes;
mod version;
mod with;

use anyhow::Result;
use serde_json::Value;
use skiff_tests::Host;

/// The named clusters of a host. Dropping it purges them, before the host checks for leftovers.
struct Named<'h>(&'h Host);

impl Named<'_> {
    fn list(&self) -> Result<Vec<Value>> {
        let mut all: Vec<Value> = serde_json::from_str(&self.0.skiff("clusters -o json").succeeds()?)?;
        all.retain(|cluster| cluster["name"].is_string());
        Ok(all)
    }
}

impl Drop for Named<'_> {
    fn drop(&mut self) {
        for cluster in self.list().unwrap_or_default() {
            let name = cluster["name"].as_str().unwrap_or_default();
            let _ = self.0.skiff(["down", "--purge", "--yes", "--name", name]);
        }
    }
}

/// Writes objects to a file of the host's `manifests` folder, and returns the folder.
fn write_manifest(host: &Host, file: &str, objects: &[Value]) -> Result<String> {
    let dir = host.home().join("manifests");
    std::fs::create_dir_all(&dir)?;
    let documents: Vec<_> = objects.iter().map(Value::to_string).collect();
    std::fs::write(dir.join(file), documents.join("\n---\n"))?;
    Ok(dir.display().to_string())
}

/// Returns the flag with which a node pulls from the test registry.
fn registry_flag(host: &Host) -> Result<String> {
    Ok(format!("--insecure-registry={}", host.registry()?.address()))
}

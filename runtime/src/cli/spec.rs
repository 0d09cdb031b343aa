//! The `spec` command, which writes an example configuration.

use std::{fs, io};

use oci_spec::runtime::{LinuxNamespaceType, Spec};
use serde_json::{Value, json};

use super::args;
use crate::error::{Context, invalid};

pub(super) fn write(args: &args::Spec) -> io::Result<i32> {
    let path = args.bundle.join("config.json");
    if path.exists() {
        return Err(invalid(format!(
            "File {} exists. Remove it first",
            path.display()
        )));
    }
    let text = text(&example(args.rootless)?)?;
    fs::write(&path, text).context(|| format!("write {path:?}"))?;
    Ok(0)
}

/// Serializes deterministically, although capability sets are unordered.
fn text(spec: &Spec) -> io::Result<String> {
    let mut spec = serde_json::to_value(spec)?;
    let sets = spec
        .pointer_mut("/process/capabilities")
        .and_then(Value::as_object_mut);
    for names in sets
        .into_iter()
        .flatten()
        .filter_map(|(_, set)| set.as_array_mut())
    {
        names.sort_unstable_by(|a, b| a.as_str().cmp(&b.as_str()));
    }
    Ok(serde_json::to_string_pretty(&spec)? + "\n")
}

/// A shell in a terminal, in namespaces of its own.
fn example(rootless: bool) -> io::Result<Spec> {
    let mut spec = if rootless {
        Spec::rootless(
            rustix::process::geteuid().as_raw(),
            rustix::process::getegid().as_raw(),
        )
    } else {
        Spec::default()
    };
    spec.set_version(crate::OCI_VERSION.to_owned());
    spec.set_hostname(Some("skiff".to_owned()));
    let mut process = spec.process().clone().unwrap_or_default();
    process.set_terminal(Some(true));
    let capabilities = ["CAP_AUDIT_WRITE", "CAP_KILL", "CAP_NET_BIND_SERVICE"];
    process.set_capabilities(
        serde_json::from_value(
            json!({"bounding": capabilities, "effective": capabilities, "permitted": capabilities}),
        )
        .context(|| "write the capabilities".into())?,
    );
    spec.set_process(Some(process));
    if let Some(resources) = spec
        .linux_mut()
        .as_mut()
        .and_then(|linux| linux.resources_mut().as_mut())
    {
        resources.set_devices(serde_json::from_value(
            json!([{"allow": false, "access": "rwm"}]),
        )?);
    }
    if !crate::cgroup::is_unified()?
        && let Some(linux) = spec.linux_mut()
        && let Some(namespaces) = linux.namespaces_mut()
    {
        // runc's example omits the cgroup namespace on v1 too, and users add it themselves.
        namespaces.retain(|namespace| namespace.typ() != LinuxNamespaceType::Cgroup);
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_the_same_each_time_and_denies_devices() {
        let first = text(&example(false).unwrap()).unwrap();
        // Each set has its own random hash seed.
        for _ in 0..20 {
            assert_eq!(text(&example(false).unwrap()).unwrap(), first);
        }
        let value: Value = serde_json::from_str(&first).unwrap();
        let devices = &value["linux"]["resources"]["devices"];
        assert_eq!(*devices, json!([{"allow": false, "access": "rwm"}]));
    }
}

//! Explains which devices of the host a container of a rootless node lacks, but would have on a root node.
//!
//! A privileged container would have all of them, but most such containers use none. So a warning needs a
//! sign of use: the container's command or environment names the device, or it is a serial adapter that
//! somebody has plugged in.

use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Container;
use rustix::fs::{Access, access};
use serde_json::Value;
use skiff_devices::access_remedy;
use skiff_formats::json::list;

use super::{
    devices::{RUNTIME_DEVICES, wanted},
    host_groups::is_device,
};

/// The most paths that are inspected for one container.
const MAX_PATHS: usize = 32;
/// The first devices of the kernel's two drivers for USB serial adapters.
const SERIAL_ADAPTERS: [&str; 2] = ["/dev/ttyUSB0", "/dev/ttyACM0"];

/// Returns a message for each device that the container's OCI configuration `spec` lacks. Blocks.
pub(super) fn warnings(container: &Container, spec: &Value) -> Vec<String> {
    let Some(security) = &container.security_context else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    let automatic = wanted(security, &[]);
    for path in &automatic {
        if lacking(Path::new(path), spec).is_some() {
            warnings.push(format!(
                "Container {} lacks {path}, because a rootless node passes it on only if every user may open it; run \
                 `sudo chmod 666 {path}` on the node, and restart the pod",
                container.name
            ));
        }
    }
    if security.privileged != Some(true) {
        return warnings;
    }
    for path in suspected(spec) {
        if automatic.iter().any(|known| path == Path::new(known)) {
            continue;
        }
        if let Some(device) = lacking(&path, spec) {
            warnings.push(describe(&container.name, &path, &device));
        }
    }
    warnings
}

/// Returns the paths below `/dev` that the container seems to use.
fn suspected(spec: &Value) -> BTreeSet<PathBuf> {
    let texts = ["args", "env"]
        .into_iter()
        .flat_map(|field| list(&spec["process"], field))
        .filter_map(Value::as_str);
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c);
    let is_hosts = |word: &&str| {
        let first = word.strip_prefix("/dev/").and_then(|rest| rest.split('/').next());
        // The standard streams are links to the agent's own, which may be a terminal.
        first.is_some_and(|name| !RUNTIME_DEVICES.contains(&name) && !name.starts_with("std"))
            && !word.contains("..")
    };
    let named = texts.flat_map(|text| text.split(is_separator)).filter(is_hosts);
    let mut paths: BTreeSet<_> = named.take(MAX_PATHS).map(PathBuf::from).collect();
    let has_own_device = list(spec, "mounts").iter().any(|mount| {
        let source = mount["source"].as_str().unwrap_or_default();
        is_hosts(&source)
    });
    if paths.is_empty() && !has_own_device {
        paths.extend(SERIAL_ADAPTERS.map(PathBuf::from));
    }
    paths
}

/// Returns the host's device at `path`, unless the container has a device or a mount there.
fn lacking(path: &Path, spec: &Value) -> Option<Metadata> {
    let covers = |mount: &Value| {
        let target = mount["destination"].as_str().unwrap_or_default();
        // The runtime's own `/dev` is an empty tmpfs.
        mount["type"] != "tmpfs" && path.starts_with(target)
    };
    let is_listed = |device: &Value| {
        device["path"]
            .as_str()
            .is_some_and(|listed| path == Path::new(listed))
    };
    if list(spec, "mounts").iter().any(covers) || list(spec, "linux.devices").iter().any(is_listed) {
        return None;
    }
    // A device that cannot be inspected gets no warning.
    let file = fs::metadata(path).ok()?;
    is_device(&file).then_some(file)
}

fn describe(container: &str, path: &Path, device: &Metadata) -> String {
    let shown = path.display();
    let mut text = format!(
        "Container {container} is privileged, but a rootless node does not give it the host's devices; if it needs \
         {shown}, mount a volume with `hostPath: {{path: {shown}}}` at that path"
    );
    if access(path, Access::READ_OK | Access::WRITE_OK).is_err() {
        text += ". The node's user may not read and write it either; ";
        text += &access_remedy(path, device);
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_device_is_suspected_if_it_is_named_or_plugged_in() {
        let paths = |script: &str, mounts: Value| {
            let process = json!({"args": ["sh", "-c", script], "env": ["LOG=/dev/stdout"]});
            Vec::from_iter(suspected(&json!({"process": process, "mounts": mounts})))
        };
        let script = "run --port=/dev/ttyS1,/dev/dri/card0 >/dev/null </dev/../etc/a /host/dev/b";
        assert_eq!(
            paths(script, json!([])),
            ["/dev/dri/card0", "/dev/ttyS1"].map(PathBuf::from)
        );
        assert_eq!(
            paths("true", json!([])),
            ["/dev/ttyACM0", "/dev/ttyUSB0"].map(PathBuf::from)
        );
        assert_eq!(paths("true", json!([{"source": "/dev/ttyUSB1"}])).len(), 0);
    }

    #[test]
    fn a_device_lacks_unless_it_is_listed_or_mounted() {
        let is_lacking = |path: &str, spec: Value| lacking(Path::new(path), &spec).is_some();
        let mounted = |target: &str, kind: &str| json!({"mounts": [{"destination": target, "type": kind}]});
        assert!(is_lacking("/dev/null", mounted("/dev", "tmpfs")));
        assert!(!is_lacking("/dev/null", mounted("/dev", "bind")));
        assert!(!is_lacking("/dev/null", mounted("/dev/null", "none")));
        assert!(!is_lacking(
            "/dev/null",
            json!({"linux": {"devices": [{"path": "/dev/null"}]}})
        ));
        assert!(!is_lacking("/dev/absent", json!({})));
        assert!(!is_lacking("/dev", json!({})));
    }
}

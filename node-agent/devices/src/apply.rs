//! Applies [`Edits`] to an OCI configuration.

use std::{
    fs::Metadata,
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use rustix::fs::{Access, access, major, minor};
use serde_json::{Value, json};
use skiff_support::remedy::shell_word;

use crate::{
    access_remedy,
    edits::{Edits, Node},
};

/// The default timeout of a hook, which blocks its pod's supervisor while it runs.
const HOOK_TIMEOUT_S: u32 = 120;
const HOOK_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The OCI annotation with which a container keeps the supplementary groups of the node's user, in place of
/// its own.
pub const KEEP_GROUPS: &str = "run.oci.keep_original_groups";

/// The user namespace of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Users {
    /// The host's user namespace, in which device nodes can be created.
    Host,
    /// The pod's own user namespace, on a root node.
    Pod,
    /// The user namespace of a rootless node.
    Rootless,
}

/// The reason that a container cannot have a device.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The host lacks the device node.
    #[error("find the device {0:?}")]
    Find(PathBuf, #[source] io::Error),
    /// The host has another kind of file at the device node's path.
    #[error("{0:?} is not a device node of the expected type")]
    WrongType(PathBuf),
    /// The hook would run as the pod's root, who may not enter the run directory with the bundle.
    #[error(
        "the device's createContainer hook {0:?} cannot run with hostUsers: false on a root node; remove that field"
    )]
    HookWithoutBundle(PathBuf),
    /// The container would be able to write to a device that it is only meant to read.
    #[error(
        "a rootless node cannot make the device {0:?} read-only; add w to its permissions, take the right to \
         write from the node's user, or use a node that runs as root"
    )]
    Writable(PathBuf),
}

impl Edits {
    /// Changes `spec`, and returns warnings for the pod's owner. Blocks.
    pub fn apply(&self, spec: &mut Value, users: Users) -> Result<Vec<String>, ApplyError> {
        let mut warnings = Vec::new();
        for (key, value) in &self.annotations {
            spec["annotations"][key] = json!(value);
        }
        for variable in &self.env {
            let all = list(&mut spec["process"]["env"]);
            all.retain(|old| {
                old.as_str().and_then(|old| old.split('=').next()) != variable.split('=').next()
            });
            all.push(json!(variable));
        }
        for mount in &self.mounts {
            let mut options = mount.options.clone();
            let has_bind = options.iter().any(|option| option == "bind" || option == "rbind");
            let is_bind = has_bind || matches!(&*mount.r#type, "" | "bind" | "none");
            if is_bind && !has_bind {
                options.push("rbind".into());
            }
            // The supervisor would id-map the type `bind`, which /dev and /sys do not support.
            let kind = if is_bind { "none" } else { &mount.r#type };
            add_mount(spec, &mount.host_path, &mount.container_path, kind, &options);
        }
        for node in &self.device_nodes {
            if let Some(host) = add_node(spec, node, users)?
                && !self.is_dispensable(node, spec)
            {
                grant_access(spec, node, &host, users, &mut warnings);
            }
        }
        for rule in &self.device_cgroup_rules {
            allow(
                spec,
                &rule.r#type,
                rule.major,
                rule.minor.try_into().ok(),
                &rule.permissions,
            );
        }
        for hook in &self.hooks {
            if users == Users::Pod && hook.hook_name == "createContainer" {
                return Err(ApplyError::HookWithoutBundle(hook.path.clone()));
            }
            // A hook without an environment would get the container's, whose LD_PRELOAD would then run on the
            // host.
            let env: Vec<_> = [HOOK_PATH]
                .into_iter()
                .chain(hook.env.iter().map(String::as_str))
                .collect();
            let timeout = hook.timeout.unwrap_or(HOOK_TIMEOUT_S);
            list(&mut spec["hooks"][&hook.hook_name])
                .push(json!({"path": hook.path, "args": hook.args, "env": env, "timeout": timeout}));
        }
        // In a user namespace, these IDs would name other groups.
        for &gid in self
            .additional_gids
            .iter()
            .filter(|gid| **gid != 0 && users == Users::Host)
        {
            add_group(spec, gid);
        }
        Ok(warnings)
    }

    /// Returns whether the container can do without access to a device node, and so without the host's
    /// groups. NVIDIA's files list DRM nodes, which CUDA does not use.
    fn is_dispensable(&self, node: &Node, spec: &Value) -> bool {
        let is = |node: &Node, prefix| node.path.to_string_lossy().starts_with(prefix);
        is(node, "/dev/dri/")
            && self.device_nodes.iter().any(|other| is(other, "/dev/nvidia"))
            && (is(node, "/dev/dri/card")
                || needs_own_groups(spec)
                || access(node.on_host(), Access::READ_OK).is_err())
    }

    /// Returns the `config.json` in which hooks look up the container's `root`, if there are hooks. It lacks
    /// the pod's arguments and variables, which hold Secrets and must not select devices.
    pub fn hook_config(&self, spec: &Value, root: &Path) -> Option<String> {
        if self.hooks.is_empty() {
            return None;
        }
        let mut spec = spec.clone();
        let from_plugins = self
            .plugin_env
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        spec["process"]["env"] = from_plugins.chain(self.env.iter().cloned()).collect();
        spec["process"]["args"] = json!([]);
        spec["root"]["path"] = json!(root);
        Some(spec.to_string())
    }
}

fn list(value: &mut Value) -> &mut Vec<Value> {
    if !value.is_array() {
        *value = json!([]);
    }
    value.as_array_mut().expect("an array was just stored")
}

/// Adds a mount in place of one at the same path, and before those below it.
fn add_mount(spec: &mut Value, source: &Path, target: &Path, kind: &str, options: &[String]) {
    let path = |mount: &Value| PathBuf::from(mount["destination"].as_str().unwrap_or_default());
    let all = list(&mut spec["mounts"]);
    all.retain(|old| path(old) != target);
    let at = all
        .iter()
        .position(|old| path(old).starts_with(target))
        .unwrap_or(all.len());
    all.insert(
        at,
        json!({"destination": target, "source": source, "type": kind, "options": options}),
    );
}

fn add_group(spec: &mut Value, gid: u32) {
    let all = list(&mut spec["process"]["user"]["additionalGids"]);
    all.retain(|old| *old != gid);
    all.push(gid.into());
}

fn allow(spec: &mut Value, kind: &str, major: u32, minor: Option<u32>, permissions: &str) {
    if kind != "p" && permissions != "none" {
        let access = if permissions.is_empty() {
            "rwm"
        } else {
            permissions
        };
        list(&mut spec["linux"]["resources"]["devices"])
            .push(json!({"allow": true, "type": kind, "major": major, "minor": minor, "access": access}));
    }
}

/// Adds a device node to `spec`. Returns the metadata of the host's node if that is bind-mounted instead of
/// creating a node.
fn add_node(spec: &mut Value, node: &Node, users: Users) -> Result<Option<Metadata>, ApplyError> {
    let path = node.on_host();
    let declared = if node.r#type == "u" { "c" } else { &node.r#type };
    let (kind, major, minor, host) = match path.metadata() {
        // The runtime can create a node that is fully described, even if the host has none.
        host if node.is_complete() && users == Users::Host => (declared, node.major, node.minor, host.ok()),
        Err(error) => return Err(ApplyError::Find(path.to_owned(), error)),
        Ok(host) => {
            let kind = type_of(&host).filter(|kind| declared.is_empty() || *kind == declared);
            let kind = kind.ok_or_else(|| ApplyError::WrongType(path.to_owned()))?;
            (kind, major(host.rdev()), minor(host.rdev()), Some(host))
        }
    };
    allow(spec, kind, major, Some(minor), &node.permissions);
    match host {
        // The node is left out, because no device cgroup could keep a rootless container from opening it.
        _ if users == Users::Rootless && node.permissions == "none" => {}
        Some(_)
            if users == Users::Rootless && is_read_only(node) && access(path, Access::WRITE_OK).is_ok() =>
        {
            return Err(ApplyError::Writable(path.to_owned()));
        }
        Some(host) if users != Users::Host => {
            add_mount(spec, path, &node.path, "none", &["bind".into()]);
            return Ok(Some(host));
        }
        _ => {
            let user = &spec["process"]["user"];
            let owner = |id: Option<u32>, field: &str| id.map_or_else(|| user[field].clone(), Value::from);
            let mode = node.file_mode.or(host.map(|host| host.mode())).unwrap_or(0o666) & 0o777;
            let device = json!({
                "path": node.path, "type": kind, "major": major, "minor": minor, "fileMode": mode,
                "uid": owner(node.uid, "uid"), "gid": owner(node.gid, "gid"),
            });
            let all = list(&mut spec["linux"]["devices"]);
            all.retain(|old| old["path"] != device["path"]);
            all.push(device);
        }
    }
    Ok(None)
}

fn is_read_only(node: &Node) -> bool {
    !node.permissions.is_empty() && !node.permissions.contains('w')
}

fn needs_own_groups(spec: &Value) -> bool {
    let user = &spec["process"]["user"];
    user["uid"] != 0
        && user["additionalGids"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|gid| *gid != user["gid"])
}

fn type_of(file: &Metadata) -> Option<&'static str> {
    match file.file_type() {
        kind if kind.is_char_device() => Some("c"),
        kind if kind.is_block_device() => Some("b"),
        kind if kind.is_fifo() => Some("p"),
        _ => None,
    }
}

/// Gives the container the group through which the node's user opens a bound device, whose owner and mode are
/// the host's.
fn grant_access(spec: &mut Value, node: &Node, host: &Metadata, users: Users, warnings: &mut Vec<String>) {
    let path = node.on_host();
    let may = |what| users == Users::Rootless && access(path, what).is_ok();
    // A device that not even its owner may write is only ever read.
    let is_written = host.mode() & 0o200 != 0 && !is_read_only(node);
    let is_closed =
        users == Users::Rootless && (!may(Access::READ_OK) || (is_written && !may(Access::WRITE_OK)));
    if is_closed {
        let verb = if may(Access::READ_OK) { "write to" } else { "open" };
        warnings.push(format!(
            "The container cannot {verb} the device {path:?}, because the user of this rootless node may not; {}",
            access_remedy(path, host)
        ));
    }
    let user = spec["process"]["user"].clone();
    let group_bits = host.mode() >> 3 & 0o6;
    let other_bits = host.mode() & 0o6;
    if may(Access::READ_OK) && host.uid() == 0 && user["uid"] == 0 {
        return;
    }
    if !may(Access::READ_OK) || group_bits & !other_bits == 0 {
        if other_bits == 0 && !is_closed {
            let remedy = match users {
                Users::Rootless => "set runAsUser: 0, which on a rootless node is your own user",
                Users::Pod | Users::Host => "remove hostUsers: false",
            };
            warnings.push(format!(
                "The container's user may not open the device {path:?}; {remedy}, or open it to all users of the node \
                 with `sudo chmod o+rw {}`",
                shell_word(&path.to_string_lossy())
            ));
        }
    } else if host.gid() == 0 {
        if user["gid"] != 0 {
            add_group(spec, 0);
        }
    } else if std::mem::replace(&mut spec["annotations"][KEEP_GROUPS], json!("1")).is_null() {
        // The host's groups are not mapped here: they can be kept, but not set beside others.
        if needs_own_groups(spec) {
            warnings.push(format!(
                "The container keeps the host user's groups to open {path:?}, so it lacks its fsGroup and \
                 supplementary groups; use runAsGroup instead"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rootless_container_does_not_get_a_read_only_device_that_it_could_write_to() {
        let apply = |permissions, users| {
            let mut edits = Edits::default();
            edits.add_node("/dev/null".into(), "dev/sensor", permissions);
            edits.apply(&mut json!({"process": {"user": {"uid": 0, "gid": 0}}}), users)
        };
        assert!(matches!(
            apply("r", Users::Rootless),
            Err(ApplyError::Writable(_))
        ));
        apply("rw", Users::Rootless).unwrap();
        apply("r", Users::Host).unwrap();
    }
}

//! The devices of a container: those allocated to it, all of the host's if it is privileged, and on a
//! rootless node those for VPNs and FUSE.

use std::{
    fs,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::Path,
};

use k8s_openapi::api::core::v1::{Container, Pod, SecurityContext};
use serde_json::{Value, json};
use skiff_devices::{AllocateError, ApplyError, Edits, ResolveError, Users};
use skiff_pod_spec::pod;
use skiff_runtime::supervisor::RootFs;
use skiff_volume::Bind;

use super::{host_devices, spec};
use crate::{context::Context, runtime_class};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Allocate(#[from] AllocateError),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error(transparent)]
    RuntimeClass(#[from] runtime_class::Error),
}

/// Allocates the devices of a container. With the handler `nvidia` a device plugin or a privileged container
/// gets all GPUs, which it could give itself anyway.
pub(super) async fn allocate(context: &Context, pod: &Pod, container: &Container) -> Result<Edits, Error> {
    let edits = context.devices.allocate(pod, container).await?;
    if edits != Edits::default() || !context.devices.has_nvidia_gpus() {
        return Ok(edits);
    }
    let is_privileged = container
        .security_context
        .as_ref()
        .is_some_and(|security| security.privileged == Some(true));
    if (is_privileged || is_device_plugin(pod, container))
        && runtime_class::handler(&context.node.client, pod).await? == runtime_class::NVIDIA
    {
        return Ok(context.devices.all_nvidia_gpus().await?);
    }
    let mut variables = container.env.iter().flatten();
    if variables.any(|one| {
        one.name == "NVIDIA_VISIBLE_DEVICES"
            && !matches!(one.value.as_deref(), None | Some("" | "none" | "void"))
    }) {
        let text = "NVIDIA_VISIBLE_DEVICES gives no GPU; add nvidia.com/gpu to the container's limits";
        context.node.events.warn_pod(pod, "DeviceAccess", text.into());
    }
    Ok(edits)
}

fn is_device_plugin(pod: &Pod, container: &Container) -> bool {
    let volumes = pod::volumes(pod);
    let sockets = Path::new("/var/lib/kubelet/device-plugins");
    volumes
        .filter(|volume| {
            volume
                .host_path
                .as_ref()
                .is_some_and(|host| Path::new(&host.path) == sockets)
        })
        .any(|volume| {
            container
                .volume_mounts
                .iter()
                .flatten()
                .any(|mount| mount.name == volume.name)
        })
}

/// Adds devices to an OCI configuration. Returns the `config.json` for their hooks, if they have any. Blocks.
pub(super) fn apply(
    context: &Context,
    pod: &Pod,
    container: &Container,
    edits: &Edits,
    rootfs: &RootFs,
    spec: &mut Value,
) -> Result<Option<String>, Error> {
    let users = match (context.config.rootless, pod::own_users(pod)) {
        (true, _) => Users::Rootless,
        (false, true) => Users::Pod,
        (false, false) => Users::Host,
    };
    let mut warnings = edits.apply(spec, users)?;
    if users == Users::Rootless {
        warnings.extend(host_devices::warnings(container, spec));
    }
    for warning in warnings {
        context.node.events.warn_pod(pod, "DeviceAccess", warning);
    }
    let root = match rootfs {
        RootFs::Dir(dir) => dir.clone(),
        // The supervisor mounts the overlay at this path, in the container's mount namespace.
        RootFs::Overlay { .. } => context.config.dirs.pod(pod).run.join("rootfs"),
    };
    Ok(edits.hook_config(spec, &root))
}

const TUN: &str = "/dev/net/tun";
const FUSE: &str = "/dev/fuse";

/// OCI `linux.devices` for a container on a rootless node: the [`wanted`] devices of the host, if every user
/// may open them. Blocks.
pub(super) fn for_rootless(security: &SecurityContext, binds: &[Bind]) -> Vec<Value> {
    // A device that cannot be inspected is not passed on.
    let open_to_all = |path: &str| {
        let meta = fs::metadata(path)
            .ok()
            .filter(|meta| meta.mode() & 0o666 == 0o666)?;
        describe(Path::new(path), &meta)
    };
    wanted(security, binds)
        .into_iter()
        .filter_map(open_to_all)
        .collect()
}

/// Returns the devices that work in a user namespace, that a container would have on a root node, and that no
/// volume covers. VPN clients create [`TUN`] themselves there, which no user namespace allows.
pub(super) fn wanted(security: &SecurityContext, binds: &[Bind]) -> Vec<&'static str> {
    let capabilities = spec::capabilities(security);
    let has = |wanted: &str| capabilities.iter().any(|name| name == wanted);
    let mut paths = Vec::new();
    if has("CAP_NET_ADMIN") && has("CAP_MKNOD") {
        paths.push(TUN);
    }
    if security.privileged == Some(true) {
        paths.push(FUSE);
    }
    paths.retain(|path| !binds.iter().any(|bind| Path::new(path).starts_with(&bind.target)));
    paths
}

/// The runtime gives every container these entries of `/dev`, or private replacements.
pub(super) const RUNTIME_DEVICES: &[&str] = &[
    "console", "fd", "full", "mqueue", "null", "ptmx", "pts", "random", "shm", "tty", "urandom", "zero",
];

/// OCI `linux.devices` for the nodes below `/dev` of the host.
pub(super) fn all_on_host() -> Vec<Value> {
    let mut found = Vec::new();
    collect(Path::new("/dev"), &mut found);
    found
}

fn collect(dir: &Path, found: &mut Vec<Value>) {
    // Device nodes can disappear or be inaccessible; skip those and list the rest.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if dir == Path::new("/dev") && RUNTIME_DEVICES.iter().any(|own| entry.file_name() == *own) {
            continue;
        }
        let Ok(meta) = entry.metadata() else { continue };
        if meta.is_dir() {
            collect(&entry.path(), found);
        } else {
            found.extend(describe(&entry.path(), &meta));
        }
    }
}

/// Returns the entry of `linux.devices` for a file, or `None` if the file is no device.
fn describe(path: &Path, meta: &fs::Metadata) -> Option<Value> {
    let kind = match meta.file_type() {
        kind if kind.is_char_device() => "c",
        kind if kind.is_block_device() => "b",
        _ => return None,
    };
    Some(json!({
        "path": path, "type": kind, "fileMode": meta.mode() & 0o7777, "uid": meta.uid(), "gid": meta.gid(),
        "major": libc::major(meta.rdev()), "minor": libc::minor(meta.rdev()),
    }))
}

#[cfg(test)]
mod tests {
    use skiff_volume::{Access, Propagation};

    use super::*;

    #[test]
    fn a_rootless_container_gets_only_devices_that_it_would_have_on_a_root_node() {
        let needs = |security: Value, target: &str| {
            let security: SecurityContext = serde_json::from_value(security).unwrap();
            let bind = Bind {
                source: "/v".into(),
                target: target.into(),
                access: Access::Read,
                recursive: false,
                propagation: Propagation::None,
                restrictions: Vec::new(),
            };
            wanted(&security, &[bind])
        };
        let privileged = || json!({"privileged": true});
        for (security, target, expected) in [
            (privileged(), "/data", &[TUN, FUSE][..]),
            (privileged(), "/dev", &[]),
            (privileged(), "/dev/net", &[FUSE]),
            (privileged(), TUN, &[FUSE]),
            (privileged(), FUSE, &[TUN]),
            (
                json!({"capabilities": {"add": ["NET_ADMIN"]}}),
                "/dev/shm",
                &[TUN],
            ),
            (
                json!({"capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]}}),
                "/data",
                &[],
            ),
            (json!({"capabilities": {"add": ["SYS_ADMIN"]}}), "/data", &[]),
            (json!({}), "/data", &[]),
        ] {
            assert_eq!(needs(security.clone(), target), expected, "{security} {target}");
        }
    }

    #[test]
    fn devices_are_found_in_folders_too_and_nothing_else() {
        let found = all_on_host();
        assert!(
            found
                .iter()
                .all(|device| device["path"] != "/dev/null" && device["major"].is_number())
        );
        let tun = Path::new("/dev/net/tun");
        assert_eq!(
            tun.exists(),
            found.iter().any(|device| device["path"] == "/dev/net/tun")
        );
    }
}

//! Shared layers that hold the mount points of nearly every container, in `<data>/mount-points`.
//!
//! The runtime would otherwise create up to twelve files and directories in each writable layer. A shared
//! layer lies below the image, so the image's own files, symlinks and whiteouts take precedence. The runtime
//! still creates any mount point that is missing.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Container;
use parking_lot::Mutex;
use skiff_pod_spec::path;

const DIR: &str = "mount-points";

const DIRECTORIES: [&str; 4] = ["/dev", "/etc", "/proc", "/sys"];
const FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// The mount path of the ServiceAccount's volume.
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The place of [`TOKEN`] in an image where `/var/run` is a symlink to `/run`.
const LINKED_TOKEN: &str = "/run/secrets/kubernetes.io/serviceaccount";

/// One of the shared layers. The content for a name must never change, because running containers have it
/// mounted.
#[derive(Debug, PartialEq)]
pub(super) struct Layer {
    name: &'static str,
    token: Option<&'static str>,
}

impl Layer {
    /// Returns the layer that has only mount points of this container. `resolve` follows the symlinks of its
    /// image.
    pub fn for_container(
        container: &Container,
        resolve: impl Fn(&Path) -> io::Result<PathBuf>,
    ) -> Option<Self> {
        let mut token = None;
        for mount in container.volume_mounts.iter().flatten() {
            let target = path::absolute(&mount.mount_path);
            // The container's own mount may need a directory in place of the file.
            if FILES.contains(&target.as_str()) {
                return None;
            }
            // The volume that admission adds is known to be a directory.
            if target == TOKEN && mount.name.starts_with("kube-api-access-") {
                // Without a prepared mount point, the runtime creates one.
                token = resolve(Path::new(TOKEN)).ok();
            }
        }
        let (name, token) = match token.as_deref().and_then(Path::to_str) {
            Some(TOKEN) => ("token", Some(TOKEN)),
            Some(LINKED_TOKEN) => ("linked-token", Some(LINKED_TOKEN)),
            _ => ("plain", None),
        };
        Some(Self { name, token })
    }

    /// Returns the layer's directory, which is created on first use. Blocks.
    pub fn ensure(&self, data_dir: &Path) -> io::Result<PathBuf> {
        static CREATING: Mutex<()> = Mutex::new(());
        let dir = data_dir.join(DIR).join(self.name);
        let _alone = CREATING.lock();
        if !dir.try_exists()? {
            let draft = dir.with_extension("tmp");
            self.fill(&draft)?;
            fs::rename(draft, &dir)?;
        }
        Ok(dir)
    }

    /// Creates the mount points below `root`, with the modes that the runtime would give them. Idempotent.
    fn fill(&self, root: &Path) -> io::Result<()> {
        let below = |path: &str| root.join(path.trim_start_matches('/'));
        for dir in DIRECTORIES.into_iter().chain(self.token).map(below) {
            fs::create_dir_all(&dir)?;
            for made in dir.ancestors().take_while(|made| made.starts_with(root)) {
                fs::set_permissions(made, Permissions::from_mode(0o755))?;
            }
        }
        for file in FILES.map(below) {
            fs::File::create(file)?.set_permissions(Permissions::from_mode(0o644))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn layer(volume: &str, target: &str, resolved: &str) -> Option<Layer> {
        let container = json!({"name": "c", "volumeMounts": [{"name": volume, "mountPath": target}]});
        Layer::for_container(&serde_json::from_value(container).unwrap(), |_| {
            Ok(resolved.into())
        })
    }

    #[test]
    fn a_container_sees_only_its_own_mount_points() {
        for (volume, target, resolved, token) in [
            ("kube-api-access-x", TOKEN, TOKEN, Some(TOKEN)),
            ("kube-api-access-x", TOKEN, LINKED_TOKEN, Some(LINKED_TOKEN)),
            ("kube-api-access-x", TOKEN, "/elsewhere", None),
            ("kube-api-access-x", "/data", TOKEN, None),
            ("own", TOKEN, TOKEN, None),
        ] {
            assert_eq!(layer(volume, target, resolved).unwrap().token, token);
        }
        assert_eq!(layer("own", "etc/hosts", TOKEN), None);
    }

    #[test]
    fn an_interrupted_layer_is_completed_and_then_left_alone() {
        let data = tempfile::tempdir().unwrap();
        let begun = data.path().join("mount-points/token.tmp/var");
        fs::create_dir_all(&begun).unwrap();
        fs::set_permissions(&begun, Permissions::from_mode(0o700)).unwrap();
        let layer = layer("kube-api-access-x", TOKEN, TOKEN).unwrap();
        let dir = layer.ensure(data.path()).unwrap();
        let mode = |path: &str| dir.join(path).metadata().unwrap().permissions().mode();
        assert_eq!(
            ["var", &TOKEN[1..], "etc/hosts"].map(mode),
            [0o40755, 0o40755, 0o100_644]
        );
        assert_eq!(layer.ensure(data.path()).unwrap(), dir);
        assert!(!begun.exists());
    }
}

//! Translates a plugin's response to `Allocate`.

use std::path::Path;

use skiff_host_paths::HostPaths;

use super::api::Response;
use crate::{Edits, allocate::Cause, cdi::Catalog, edits::Mount};

pub(crate) const NVIDIA_KIND: &str = "nvidia.com/gpu";

impl Response {
    /// Returns the edits that the response asks for. Blocks.
    pub fn edits(&self, catalog: &Catalog, paths: &HostPaths) -> Result<Edits, Cause> {
        let mut edits = Edits::default();
        edits.plugin_env = self.envs.clone();
        edits.annotations = self.annotations.clone();
        for device in &self.devices {
            edits.add_node(
                paths.locate(device.host_path.as_ref()),
                &device.container_path,
                &device.permissions,
            );
        }
        edits.mounts.extend(self.mounts.iter().map(|mount| Mount {
            host_path: paths.locate(mount.host_path.as_ref()),
            container_path: Path::new("/").join(&mount.container_path),
            r#type: "bind".into(),
            options: vec![
                "rprivate".into(),
                if mount.read_only { "ro" } else { "rw" }.into(),
            ],
        }));
        edits.validate()?;
        let annotated = self
            .annotations
            .iter()
            .filter(|(key, _)| key.starts_with("cdi.k8s.io/") || key.starts_with("nvidia.cdi.k8s.io/"));
        let annotated = annotated.flat_map(|(_, names)| names.split(',').map(str::to_owned));
        let mut names: Vec<_> = self
            .cdi_devices
            .iter()
            .map(|device| device.name.clone())
            .chain(annotated)
            .collect();
        // A response with device nodes may work without NVIDIA's runtime.
        if names.is_empty() && (self.devices.is_empty() || !catalog.names_of(NVIDIA_KIND).is_empty()) {
            names = self.nvidia_names(catalog);
        }
        edits.merge(catalog.resolve(&names)?);
        Ok(edits)
    }

    /// Returns the CDI devices that NVIDIA's runtime would add. Its variable lists them, or names a directory
    /// with a mount for each.
    fn nvidia_names(&self, catalog: &Catalog) -> Vec<String> {
        let ids: Vec<&str> = match self.envs.get("NVIDIA_VISIBLE_DEVICES").map(String::as_str) {
            None | Some("" | "void" | "none") => Vec::new(),
            Some(dir) if dir.starts_with('/') => {
                let below = self
                    .mounts
                    .iter()
                    .filter_map(|mount| mount.container_path.strip_prefix(dir)?.strip_prefix('/'));
                below.filter(|id| !id.contains('/')).collect()
            }
            Some(list) => list.split(',').collect(),
        };
        // The CDI file may lack the plugin's name for the only GPU, such as `tegra`.
        let gpus: Vec<_> = catalog
            .physical
            .iter()
            .filter(|device| device.kind == NVIDIA_KIND)
            .collect();
        if let ([gpu], [id]) = (&gpus[..], &ids[..])
            && (*id == "tegra" || (id.starts_with("GPU-") && gpu.names == ["all"]))
        {
            return vec![gpu.qualified_name()];
        }
        let qualify = |id: &str| {
            if id.contains('=') {
                id.to_owned()
            } else {
                format!("{NVIDIA_KIND}={id}")
            }
        };
        ids.into_iter().map(qualify).collect()
    }
}

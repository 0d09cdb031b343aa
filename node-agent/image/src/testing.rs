//! Builds layers and images for tests.

use std::{collections::BTreeMap, fs, path::Path, process::Command, time::Duration};

use serde_json::{Value, json};
use tar::EntryType;

use crate::{Config, ImageStore, manifest::sha256, platform::Host};

/// An entry of a layer.
#[derive(Clone, Debug)]
pub struct Entry {
    pub path: String,
    pub kind: EntryType,
    /// The content, or the target of a link.
    pub data: Vec<u8>,
    pub mode: u32,
    pub owner: (u32, u32),
    pub xattr: Option<(&'static str, Vec<u8>)>,
}

/// A file of the user who runs the tests, or a directory if `path` ends with a slash.
pub fn entry(path: &str, data: impl AsRef<[u8]>) -> Entry {
    let is_directory = path.ends_with('/');
    Entry {
        path: path.trim_end_matches('/').into(),
        kind: if is_directory {
            EntryType::Directory
        } else {
            EntryType::Regular
        },
        data: data.as_ref().into(),
        mode: 0o755,
        owner: (nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw()),
        xattr: None,
    }
}

pub fn layer(entries: &[Entry]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for entry in entries {
        if let Some((name, value)) = &entry.xattr {
            let key = format!("SCHILY.xattr.{name}");
            archive
                .append_pax_extensions([(key.as_str(), &value[..])])
                .unwrap();
        }
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(entry.kind);
        header.set_mode(entry.mode);
        header.set_uid(entry.owner.0.into());
        header.set_gid(entry.owner.1.into());
        header.set_mtime(1_000_000_000 + entry.data.len() as u64);
        let mut content = &entry.data[..];
        if matches!(entry.kind, EntryType::Symlink | EntryType::Link) {
            header
                .set_link_name_literal(std::mem::take(&mut content))
                .unwrap();
        }
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, &entry.path, content).unwrap();
    }
    archive.into_inner().unwrap()
}

/// Blobs by digest. Its methods return descriptors.
#[derive(Clone, Default)]
pub struct Blobs(pub BTreeMap<String, Vec<u8>>);

impl Blobs {
    pub fn add(&mut self, kind: &str, bytes: impl Into<Vec<u8>>) -> Value {
        let bytes = bytes.into();
        let kind = format!("application/vnd.oci.image.{kind}");
        let descriptor = json!({"mediaType": kind, "digest": sha256(&bytes), "size": bytes.len()});
        self.0.insert(sha256(&bytes), bytes);
        descriptor
    }

    /// An image for this machine whose command is `command`.
    pub fn image(&mut self, command: &str, layers: &[Vec<u8>]) -> Value {
        let architecture = Host::current().to_string().replace("linux/", "");
        let diff_ids: Vec<_> = layers
            .iter()
            .map(|layer| sha256(&zstd::decode_all(&layer[..]).unwrap_or_else(|_| layer.clone())))
            .collect();
        let config = json!({
            "os": "linux",
            "architecture": architecture,
            "config": {"Cmd": [command]},
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        });
        let config = self.add("config.v1+json", config.to_string());
        let layers: Vec<_> = layers
            .iter()
            .map(|layer| self.add("layer.v1.tar", layer.clone()))
            .collect();
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers});
        let mut descriptor = self.add("manifest.v1+json", manifest.to_string());
        descriptor["platform"] = json!({"os": "linux", "architecture": architecture});
        descriptor
    }

    pub fn index(&mut self, entries: &[Value]) -> Value {
        self.add(
            "index.v1+json",
            json!({"schemaVersion": 2, "manifests": entries}).to_string(),
        )
    }

    /// Writes an OCI layout in which `top` has the tag `v1`.
    pub fn write_layout(&self, dir: &Path, top: &Value) {
        fs::create_dir_all(dir.join("blobs/sha256")).unwrap();
        for (digest, bytes) in &self.0 {
            fs::write(dir.join("blobs").join(digest.replace(':', "/")), bytes).unwrap();
        }
        let mut top = top.clone();
        top["annotations"] = json!({"org.opencontainers.image.ref.name": "v1"});
        let index = json!({"schemaVersion": 2, "manifests": [top]});
        fs::write(dir.join("index.json"), index.to_string()).unwrap();
        fs::write(dir.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
    }
}

/// How long the pulls of a [`store`] wait for other namespaces.
pub const NEIGHBOUR_TIMEOUT: Duration = Duration::from_millis(50);

/// Opens a store in a new directory; in memory if possible, because a store syncs its filesystem for each
/// layer.
pub fn store(config: Config) -> (tempfile::TempDir, ImageStore) {
    let dir = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let config = Config {
        dir: dir.path().join("store"),
        ..config
    };
    let store = ImageStore::open_with(config, NEIGHBOUR_TIMEOUT);
    (dir, store.unwrap())
}

/// Returns the standard output of a command that must succeed.
pub fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

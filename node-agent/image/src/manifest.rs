//! Indexes, manifests and configs (image-spec), read in the same way by pull and import.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, de::IgnoredAny};
use sha2::{Digest, Sha256, Sha384, Sha512};
use skiff_formats::go_json;

use crate::{
    ImageProcess,
    platform::{Host, Platform},
};

/// Largest index, manifest or config.
pub const MAX_DOCUMENT_BYTES: usize = 16 << 20;
/// Most nested indexes that are read to find one image.
const MAX_INDEXES: usize = 16;
const NOT_A_MANIFEST: &str = "not an image manifest or index";

#[derive(Clone, Debug, Deserialize)]
pub struct Descriptor {
    pub digest: String,
    #[serde(default)]
    pub size: u64,
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    pub platform: Option<Platform>,
    /// Other places that have the content, for a layer that the registry does not hold.
    #[serde(default)]
    pub urls: Vec<String>,
}

/// The manifest of one platform.
pub struct Manifest {
    pub config: Descriptor,
    pub layers: Vec<Descriptor>,
}

/// A manifest or an index. The fields tell them apart, because media types are optional.
#[derive(Deserialize)]
pub struct Document {
    pub config: Option<Descriptor>,
    #[serde(default)]
    pub layers: Vec<Descriptor>,
    pub manifests: Option<Vec<Descriptor>>,
    #[serde(rename = "fsLayers")]
    schema1_layers: Option<IgnoredAny>,
}

/// Checks that a response is a manifest or an index.
pub fn check_document(bytes: &[u8]) -> Result<()> {
    let document: Document = go_json::from_slice(bytes).context(NOT_A_MANIFEST)?;
    ensure!(
        document.config.is_some() || document.manifests.is_some(),
        NOT_A_MANIFEST
    );
    Ok(())
}

/// A depth-first search through nested indexes for the best manifest. The caller does the I/O: it gives each
/// document to [`Self::visit`] and reads the one that this asks for next.
pub struct Search {
    host: Host,
    /// Digests to try, best last.
    pending: Vec<String>,
    other_platforms: BTreeSet<String>,
    indexes: usize,
}

pub enum Step {
    Found(Box<Manifest>),
    /// The digest of the next document.
    Read(String),
}

impl Search {
    pub fn new() -> Self {
        Self::on(Host::current())
    }

    pub fn on(host: Host) -> Self {
        Self {
            host,
            pending: Vec::new(),
            other_platforms: BTreeSet::new(),
            indexes: 0,
        }
    }

    /// # Errors
    /// If the document is invalid, or no entry is left that this machine can run.
    pub fn visit(&mut self, bytes: &[u8]) -> Result<Step> {
        let document: Document = go_json::from_slice(bytes).context(NOT_A_MANIFEST)?;
        let Some(entries) = document.manifests else {
            ensure!(
                document.schema1_layers.is_none(),
                "the manifest has Docker's obsolete schema 1; push the image again with a current tool"
            );
            let config = document.config.context("the manifest has no config")?;
            for descriptor in document.layers.iter().chain([&config]) {
                split_digest(&descriptor.digest)?;
            }
            let layers = document.layers;
            return Ok(Step::Found(Box::new(Manifest { config, layers })));
        };
        self.indexes += 1;
        ensure!(
            self.indexes <= MAX_INDEXES,
            "more than {MAX_INDEXES} nested indexes"
        );
        let mut usable = Vec::new();
        for entry in entries {
            match self.host.rank(entry.platform.as_ref()) {
                Some(rank) => usable.push((rank, entry.digest)),
                None => self
                    .other_platforms
                    .extend(entry.platform.map(|platform| platform.to_string())),
            }
        }
        usable.sort_by_key(|(rank, _)| *rank);
        self.pending
            .extend(usable.into_iter().rev().map(|(_, digest)| digest));
        let Some(digest) = self.pending.pop() else {
            return Err(NoPlatform::new(&self.host, std::mem::take(&mut self.other_platforms)).into());
        };
        split_digest(&digest)?;
        Ok(Step::Read(digest))
    }
}

/// An index has no image that this machine can run.
#[derive(Debug, thiserror::Error)]
#[error("no image for {host}; available platforms: {available}")]
pub struct NoPlatform {
    host: String,
    available: String,
}

impl NoPlatform {
    pub fn new(host: &Host, mut platforms: BTreeSet<String>) -> Self {
        // Attestations.
        platforms.remove("unknown/unknown");
        if platforms.is_empty() {
            platforms.insert("none".into());
        }
        Self {
            host: host.to_string(),
            available: Vec::from_iter(platforms).join(", "),
        }
    }
}

/// Returns `sha256:…`.
pub fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Splits a digest into algorithm and hex digits. Both are safe in a path and in a URL.
pub fn split_digest(digest: &str) -> Result<(&str, &str)> {
    match digest.split_once(':') {
        Some((algorithm, hex))
            if matches!(
                (algorithm, hex.len()),
                ("sha256", 64) | ("sha384", 96) | ("sha512", 128)
            ) && hex.bytes().all(|byte| byte.is_ascii_hexdigit()) =>
        {
            Ok((algorithm, hex))
        }
        _ => bail!("{digest:?} is not a digest"),
    }
}

pub fn verify(bytes: &[u8], digest: &str) -> Result<()> {
    let actual = match split_digest(digest)?.0 {
        "sha384" => format!("sha384:{}", hex::encode(Sha384::digest(bytes))),
        "sha512" => format!("sha512:{}", hex::encode(Sha512::digest(bytes))),
        _ => sha256(bytes),
    };
    ensure!(
        actual == digest,
        "its content has the digest {actual}, not {digest}"
    );
    Ok(())
}

/// The parts of an image config that skiff uses (image-spec, config.md).
pub struct ImageConfig {
    pub process: ImageProcess,
    /// Lowest first.
    pub diff_ids: Vec<String>,
}

impl ImageConfig {
    /// Parses the config of an image whose manifest lists `layers` layers.
    pub fn parse(bytes: &[u8], layers: usize) -> Result<Self> {
        let not_an_image = "this is not a container image";
        let config: RawConfig = go_json::from_slice(bytes).context(not_an_image)?;
        let diff_ids = config.rootfs.context(not_an_image)?.diff_ids;
        for diff_id in &diff_ids {
            ensure!(
                split_digest(diff_id)?.0 == "sha256",
                "the diff id {diff_id} is not SHA-256"
            );
        }
        let listed = diff_ids.len();
        ensure!(
            listed == layers,
            "{layers} layers in the manifest, {listed} in the config"
        );
        let process = config.config;
        let process = ImageProcess {
            entrypoint: process.entrypoint,
            cmd: process.cmd,
            env: process.env,
            working_dir: process.working_dir,
            user: process.user,
            stop_signal: process.stop_signal,
            volumes: process.volumes.into_keys().collect(),
        };
        Ok(Self { process, diff_ids })
    }
}

#[derive(Deserialize)]
struct RawConfig {
    #[serde(default)]
    config: RawProcess,
    rootfs: Option<RootFs>,
}

#[derive(Deserialize)]
struct RootFs {
    #[serde(default)]
    diff_ids: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RawProcess {
    entrypoint: Vec<String>,
    cmd: Vec<String>,
    env: Vec<String>,
    working_dir: String,
    user: String,
    stop_signal: String,
    volumes: BTreeMap<String, IgnoredAny>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_id_that_would_be_a_path_is_refused() {
        assert!(ImageConfig::parse(br#"{"rootfs":{"diff_ids":["sha256:../../../../etc"]}}"#, 1).is_err());
    }

    #[test]
    fn keys_count_in_any_case_and_a_later_null_does_not_make_the_user_root() {
        let text = br#"{"Config":{"user":"app","User":null,"cmd":["run"]},"config":null,"RootFS":{}}"#;
        let process = ImageConfig::parse(text, 0).unwrap().process;
        assert_eq!(
            (process.user, process.cmd),
            ("app".into(), vec!["run".to_owned()])
        );

        let digest = sha256(b"");
        let index = format!(r#"{{"Manifests":[{{"Digest":"{digest}","Annotations":null}}]}}"#);
        let step = Search::new().visit(index.as_bytes()).unwrap();
        assert!(matches!(step, Step::Read(next) if next == digest));
    }

    #[test]
    fn null_is_an_empty_config_and_an_artifact_is_not_an_image() {
        let config = ImageConfig::parse(br#"{"config":null,"rootfs":{"diff_ids":null}}"#, 0);
        assert_eq!(config.unwrap().process, ImageProcess::default());
        let chart = ImageConfig::parse(br#"{"name":"chart"}"#, 1).err().unwrap();
        assert_eq!(chart.to_string(), "this is not a container image");
    }
}

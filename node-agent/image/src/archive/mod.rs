//! Reads an OCI layout (directory or tar, image-spec image-layout.md) or a `docker save` archive.

mod files;
mod upload;

use std::{
    collections::BTreeSet,
    fs::File,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;

use self::files::{Files, blob_path};
pub use self::{files::Section, upload::Upload};
use crate::{
    Error, Progress, Reference,
    manifest::{self, Descriptor, Document, ImageConfig, NoPlatform, Search, Step},
    parse,
    platform::Host,
};

/// An open image directory or archive.
pub struct Archive {
    source: PathBuf,
    /// The name that replaces those in the archive.
    name: Option<Reference>,
    pub(crate) files: Files,
}

impl Archive {
    /// Opens `source`, or reads `stream`, which `source` then names in errors; blocks. `name` overrides the
    /// names in the archive. A stream or a compressed archive needs room in the directory `spool`.
    pub fn open(
        source: &Path,
        stream: Option<File>,
        name: Option<&str>,
        spool: &Path,
        progress: &Progress,
    ) -> Result<Self, Error> {
        let name = name.map(parse).transpose()?;
        let open = || match stream {
            None if source.is_dir() => Ok(Files::Directory(source.into())),
            None => Files::from_archive(File::open(source)?, spool, progress),
            Some(stream) => Files::from_archive(stream, spool, progress),
        };
        let files = open().map_err(|error| Error::store("import", source, error))?;
        Ok(Self {
            source: source.into(),
            name,
            files,
        })
    }

    /// Returns the archive's images that `host` can run.
    pub(crate) fn images(&self, host: &Host) -> Result<Vec<LocalImage>> {
        let files = &self.files;
        let mut found = if files.has("manifest.json") {
            docker_archive(files, host)?
        } else if files.has("index.json") {
            oci_layout(files, host)?
        } else {
            bail!(
                "this is neither an OCI layout (no index.json) nor an archive of `docker save` (no manifest.json)"
            );
        };
        ensure!(!found.is_empty(), "it contains no image");
        if let Some(name) = &self.name {
            let images = found.iter().map(|image| &image.id).collect::<BTreeSet<_>>().len();
            ensure!(
                images == 1,
                "it contains {images} images, and --name applies to only one"
            );
            found.truncate(1);
            found[0].names = vec![name.clone()];
        }
        // An image may be listed once more without a name.
        let named: BTreeSet<_> = found
            .iter()
            .filter(|image| !image.names.is_empty())
            .map(|image| image.id.clone())
            .collect();
        ensure!(
            found.iter().all(|image| named.contains(&image.id)),
            "the image has no name; pass --name"
        );
        Ok(found)
    }

    pub(crate) fn failed(&self, error: anyhow::Error) -> Error {
        Error::store("import", &self.source, error)
    }
}

/// An image of an archive, for one platform.
pub struct LocalImage {
    pub names: Vec<Reference>,
    /// Digests of the indexes that lead to it and of its manifest, outermost first. Empty for old
    /// `docker save` archives.
    pub digests: Vec<String>,
    /// The entries of `index.json` that have the image's name and a platform, each after its digest.
    platforms: Vec<(String, Value)>,
    /// Digest of the config.
    pub id: String,
    config_path: String,
    pub config: ImageConfig,
    /// The paths of the layers in the archive.
    pub layers: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default)]
    repo_tags: Vec<String>,
    #[serde(default)]
    layers: Vec<String>,
}

/// An `index.json` whose entries have all their fields.
#[derive(Deserialize)]
struct WholeIndex {
    #[serde(default)]
    manifests: Vec<Value>,
}

fn docker_archive(files: &Files, host: &Host) -> Result<Vec<LocalImage>> {
    let images: Vec<DockerImage> = files.json("manifest.json")?;
    // Since Docker 25 the archive is an OCI layout too, and only that has the digests. Older archives have no
    // layout, and their images are imported without digests.
    let layout = oci_layout(files, host).unwrap_or_default();
    let mut found = Vec::new();
    for image in images {
        let config = files.document(&image.config)?;
        let id = manifest::sha256(&config);
        let in_layout = layout.iter().find(|other| other.id == id);
        // A tag that is not a valid name is left out, because no pod could use it.
        let mut names: Vec<_> = image.repo_tags.iter().filter_map(|tag| parse(tag).ok()).collect();
        if names.is_empty()
            && let Some(other) = in_layout
        {
            names.clone_from(&other.names);
        }
        found.push(LocalImage {
            names,
            digests: in_layout.map(|other| other.digests.clone()).unwrap_or_default(),
            id,
            platforms: in_layout.map(|other| other.platforms.clone()).unwrap_or_default(),
            config: ImageConfig::parse(&config, image.layers.len())?,
            config_path: image.config,
            layers: image.layers,
        });
    }
    Ok(found)
}

fn oci_layout(files: &Files, host: &Host) -> Result<Vec<LocalImage>> {
    let index: Document = files.json("index.json")?;
    let whole: WholeIndex = files.json("index.json")?;
    let entries = index.manifests.unwrap_or_default();
    let rank = |entry: &Descriptor| {
        if entry.annotations.contains_key(SUBJECT) {
            return None;
        }
        host.rank(entry.platform.as_ref())
    };
    let mut found = Vec::new();
    let mut no_platform = None;
    for entry in &entries {
        // Entries with one name are the platforms of one image.
        let same_name = entries.iter().filter(|other| label(other) == label(entry));
        if rank(entry).is_none() || rank(entry) != same_name.filter_map(rank).min() {
            continue;
        }
        let is_platform =
            |at: &usize| label(&entries[*at]) == label(entry) && entries[*at].platform.is_some();
        let platforms = (0..entries.len())
            .filter(is_platform)
            .map(|at| (entries[at].digest.clone(), whole.manifests[at].clone()));
        match resolve(files, host, entry, platforms.collect()) {
            Ok(image) => found.push(image),
            Err(error) if error.is::<NoPlatform>() => no_platform = Some(error),
            Err(error) => return Err(error),
        }
    }
    if found.is_empty() && !entries.is_empty() {
        let platforms = entries
            .iter()
            .filter_map(|entry| Some(entry.platform.as_ref()?.to_string()));
        return Err(no_platform.unwrap_or_else(|| NoPlatform::new(host, platforms.collect()).into()));
    }
    Ok(found)
}

const FULL_NAME: &str = "io.containerd.image.name";
/// Marks an entry as a signature or an attestation of another.
const SUBJECT: &str = "io.containerd.manifest.subject";
const REF_NAME: &str = "org.opencontainers.image.ref.name";

fn label(entry: &Descriptor) -> Option<&String> {
    entry
        .annotations
        .get(FULL_NAME)
        .or(entry.annotations.get(REF_NAME))
}

/// Follows an entry of `index.json` to the manifest for this platform.
fn resolve(
    files: &Files,
    host: &Host,
    entry: &Descriptor,
    platforms: Vec<(String, Value)>,
) -> Result<LocalImage> {
    let mut search = Search::on(host.clone());
    let mut digests = vec![entry.digest.clone()];
    let manifest = loop {
        match search.visit(&files.blob(&digests[digests.len() - 1])?)? {
            Step::Found(manifest) => break manifest,
            Step::Read(digest) => digests.push(digest),
        }
    };
    // `ref.name` alone may be a bare tag, which names nothing.
    let name =
        label(entry).filter(|name| entry.annotations.contains_key(FULL_NAME) || name.contains(['/', ':']));
    let layers = manifest.layers.iter().map(|layer| blob_path(&layer.digest));
    Ok(LocalImage {
        names: name.and_then(|name| parse(name).ok()).into_iter().collect(),
        digests,
        platforms,
        config_path: blob_path(&manifest.config.digest)?,
        config: ImageConfig::parse(&files.blob(&manifest.config.digest)?, manifest.layers.len())?,
        layers: layers.collect::<Result<_>>()?,
        id: manifest.config.digest,
    })
}

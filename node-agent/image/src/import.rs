//! Imports an OCI layout (directory or tar, image-spec image-layout.md) or a `docker save` archive from disk.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
    path::{Component, Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::{
    Error, Image, ImageStore, Progress, Reference,
    index::{Names, Record},
    layer::decompress,
    manifest::{self, Descriptor, Document, ImageConfig, MAX_DOCUMENT_BYTES, NoPlatform, Search, Step},
    parse,
    platform::Host,
};

const MAX_PADDING_BYTES: u64 = 1 << 20;

/// Imports all images of `source`, or of `stream`, which it then names; blocks.
pub fn import(
    store: &ImageStore,
    source: &Path,
    stream: Option<File>,
    name: Option<&Reference>,
    progress: &Progress,
) -> Result<Vec<Image>, Error> {
    let failed = |e: anyhow::Error| Error::store("import", source, e);
    if stream.is_none() && source.is_dir() {
        return import_dir(store, source, name, progress).map_err(failed);
    }
    let extracted = store.scratch("import-")?;
    let archive = stream.map_or_else(|| File::open(source), Ok);
    extract(archive.map_err(|e| failed(e.into()))?, extracted.path(), progress).map_err(failed)?;
    import_dir(store, extracted.path(), name, progress).map_err(failed)
}

fn import_dir(
    store: &ImageStore,
    dir: &Path,
    name: Option<&Reference>,
    progress: &Progress,
) -> Result<Vec<Image>> {
    let mut found = if dir.join("manifest.json").exists() {
        docker_archive(dir)?
    } else if dir.join("index.json").exists() {
        oci_layout(dir)?
    } else {
        bail!(
            "this is neither an OCI layout (no index.json) nor an archive of `docker save` (no manifest.json)"
        );
    };
    ensure!(!found.is_empty(), "it contains no image");
    if let Some(name) = name {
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
    let mut images = Vec::<Image>::new();
    let mut given = BTreeSet::new();
    for image in found {
        let Names { tags, digests, .. } = Names::new(&image.names, &image.digests);
        given.extend(tags.into_iter().chain(digests));
        let mut image = add(store, &image, progress)?;
        image.tags.retain(|name| given.contains(name));
        image.digests.retain(|name| given.contains(name));
        images.retain(|earlier| earlier.id != image.id);
        images.push(image);
    }
    Ok(images)
}

/// An image found in a folder.
struct LocalImage {
    names: Vec<Reference>,
    /// Digests of the indexes that lead to it and of its manifest, outermost first. Empty for old `docker save` archives.
    digests: Vec<String>,
    /// Digest of the config.
    id: String,
    config: Vec<u8>,
    layers: Vec<PathBuf>,
}

fn add(store: &ImageStore, found: &LocalImage, progress: &Progress) -> Result<Image> {
    let config = ImageConfig::parse(&found.config, found.layers.len())?;
    let _hold = store.hold(store.layer_dirs(&config.diff_ids));
    let missing = store.missing_layers(&config.diff_ids, &found.layers);
    let sizes = missing.iter().filter_map(|(_, layer)| layer.metadata().ok());
    progress.start(sizes.map(|metadata| metadata.len()).sum());
    for (diff_id, layer) in missing {
        let file = File::open(layer).with_context(|| format!("open {layer:?}"))?;
        store.unpack_layer(diff_id, progress.counting(file))?;
    }
    let record = Record {
        layers: config.diff_ids,
        process: config.process,
        ..Record::default()
    };
    let image = store.add(&found.id, record, &Names::new(&found.names, &found.digests))?;
    image.context("a layer was removed during the import; import the image again")
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default, deserialize_with = "manifest::nullable")]
    repo_tags: Vec<String>,
    #[serde(deserialize_with = "manifest::nullable")]
    layers: Vec<String>,
}

fn docker_archive(dir: &Path) -> Result<Vec<LocalImage>> {
    let images: Vec<DockerImage> = read_json(&dir.join("manifest.json"))?;
    // Since Docker 25 the archive is an OCI layout too, and only that has the digests.
    let layout = oci_layout(dir).unwrap_or_default();
    let mut found = Vec::new();
    for image in images {
        let config = read_document(&dir.join(inside(&image.config)?))?;
        let id = manifest::sha256(&config);
        let in_layout = layout.iter().find(|other| other.id == id);
        let mut names: Vec<_> = image.repo_tags.iter().filter_map(|tag| parse(tag).ok()).collect();
        if let Some(other) = in_layout.filter(|_| names.is_empty()) {
            names.clone_from(&other.names);
        }
        let layers = image.layers.iter().map(|layer| Ok(dir.join(inside(layer)?)));
        found.push(LocalImage {
            names,
            digests: in_layout.map(|other| other.digests.clone()).unwrap_or_default(),
            id,
            config,
            layers: layers.collect::<Result<_>>()?,
        });
    }
    Ok(found)
}

fn oci_layout(dir: &Path) -> Result<Vec<LocalImage>> {
    let index: Document = read_json(&dir.join("index.json"))?;
    let (entries, host) = (index.manifests.unwrap_or_default(), Host::current());
    let rank = |entry: &Descriptor| host.rank(entry.platform.as_ref());
    let (mut found, mut no_platform) = (Vec::new(), None);
    for entry in &entries {
        // Entries with one name are the platforms of one image.
        let rivals = entries.iter().filter(|other| label(other) == label(entry));
        if rank(entry).is_none() || rank(entry) != rivals.filter_map(rank).min() {
            continue;
        }
        match resolve(dir, entry) {
            Ok(image) => found.push(image),
            Err(error) if error.is::<NoPlatform>() => no_platform = Some(error),
            Err(error) => return Err(error),
        }
    }
    if found.is_empty() && !entries.is_empty() {
        let platforms = entries
            .iter()
            .filter_map(|entry| Some(entry.platform.as_ref()?.to_string()));
        return Err(no_platform.unwrap_or_else(|| NoPlatform::new(&host, platforms.collect()).into()));
    }
    Ok(found)
}

const FULL_NAME: &str = "io.containerd.image.name";
const REF_NAME: &str = "org.opencontainers.image.ref.name";

fn label(entry: &Descriptor) -> Option<&String> {
    entry
        .annotations
        .get(FULL_NAME)
        .or(entry.annotations.get(REF_NAME))
}

/// Follows an entry of `index.json` to the manifest for this platform.
fn resolve(dir: &Path, entry: &Descriptor) -> Result<LocalImage> {
    let (mut search, mut digests) = (Search::new(), vec![entry.digest.clone()]);
    let mut step = search.visit(&read_blob(dir, &entry.digest)?)?;
    let manifest = loop {
        match step {
            Step::Found(manifest) => break manifest,
            Step::Read(digest) => {
                step = search.visit(&read_blob(dir, &digest)?)?;
                digests.push(digest);
            }
        }
    };
    // `ref.name` alone may be a bare tag, which names nothing.
    let name =
        label(entry).filter(|name| entry.annotations.contains_key(FULL_NAME) || name.contains(['/', ':']));
    let layers = manifest.layers.iter().map(|layer| blob(dir, &layer.digest));
    Ok(LocalImage {
        names: name.and_then(|name| parse(name).ok()).into_iter().collect(),
        digests,
        config: read_blob(dir, &manifest.config.digest)?,
        layers: layers.collect::<Result<_>>()?,
        id: manifest.config.digest,
    })
}

fn blob(dir: &Path, digest: &str) -> Result<PathBuf> {
    let (algorithm, hex) = manifest::split_digest(digest)?;
    Ok(dir.join("blobs").join(algorithm).join(hex))
}

fn read_blob(dir: &Path, digest: &str) -> Result<Vec<u8>> {
    let path = blob(dir, digest)?;
    let bytes = read_document(&path)?;
    manifest::verify(&bytes, digest).with_context(|| format!("read {path:?}"))?;
    Ok(bytes)
}

/// A path of the archive, which must stay inside.
fn inside(path: &str) -> Result<PathBuf> {
    let path = Path::new(path);
    ensure!(
        path.components()
            .all(|c| matches!(c, Component::Normal(_) | Component::CurDir)),
        "{path:?} is outside the image directory"
    );
    Ok(path.to_owned())
}

fn read_document(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = |file: File| file.take(MAX_DOCUMENT_BYTES as u64 + 1).read_to_end(&mut bytes);
    File::open(path)
        .and_then(read)
        .with_context(|| format!("read {path:?}"))?;
    ensure!(
        bytes.len() <= MAX_DOCUMENT_BYTES,
        "{path:?} is larger than 16 MiB"
    );
    Ok(bytes)
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T> {
    serde_json::from_slice(&read_document(path)?).with_context(|| format!("parse {path:?}"))
}

/// Extracts the regular files of an archive, compressed or not. Links and all other entries are skipped, except for the
/// links between layers that old `docker save` writes.
fn extract(file: File, to: &Path, progress: &Progress) -> Result<()> {
    progress.start(file.metadata()?.len());
    let mut tar = tar::Archive::new(decompress(progress.counting(file))?);
    let mut links = Vec::new();
    for entry in tar.entries()? {
        let mut entry = entry?;
        let path = inside(&String::from_utf8_lossy(&entry.path_bytes()))?;
        let target = to.join(&path);
        match entry.header().entry_type() {
            tar::EntryType::Regular | tar::EntryType::Continuous => {
                if let Some(parent) = target.parent() {
                    std::fs::create_dir_all(parent)?;
                }
                let mut file =
                    File::create_new(&target).with_context(|| format!("duplicate entry {path:?}"))?;
                io::copy(&mut entry, &mut file)?;
            }
            tar::EntryType::Symlink => {
                let link = entry.link_name()?.context("a link has no target")?.into_owned();
                let source = path.parent().unwrap_or(Path::new("")).join(link);
                // `<id>/layer.tar -> ../<other id>/layer.tar`
                let mut flat = PathBuf::new();
                for component in source.components() {
                    match component {
                        Component::Normal(name) => flat.push(name),
                        Component::ParentDir => ensure!(flat.pop(), "{path:?} links outside the archive"),
                        Component::CurDir => {}
                        _ => bail!("{path:?} links outside the archive"),
                    }
                }
                if let Some(parent) = target.parent() {
                    std::fs::create_dir_all(parent)?;
                }
                links.push((to.join(flat), target));
            }
            _ => {}
        }
    }
    // A writer into a pipe would fail on the archive's padding.
    let _ = io::copy(&mut tar.into_inner().take(MAX_PADDING_BYTES), &mut io::sink());
    // A link's target may come after it, and be a link itself. A dangling link only fails when it is needed.
    let mut before = usize::MAX;
    while links.len() < before {
        before = links.len();
        links.retain(|(source, target)| std::fs::hard_link(source, target).is_err());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_of_an_archive_may_come_before_what_it_leads_to() {
        let mut archive = tar::Builder::new(Vec::new());
        let mut add = |path: &str, link: Option<&str>, data: &[u8]| {
            let mut header = tar::Header::new_gnu();
            header.set_path(path).unwrap();
            if let Some(link) = link {
                header.set_entry_type(tar::EntryType::Symlink);
                header.set_link_name(link).unwrap();
            }
            header.set_size(data.len() as u64);
            header.set_cksum();
            archive.append(&header, data).unwrap();
        };
        add("a/layer.tar", Some("../b/layer.tar"), b"");
        add("b/layer.tar", Some("../c/layer.tar"), b"");
        add("c/layer.tar", None, b"layer");
        add("d/layer.tar", Some("../nowhere"), b"");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("archive");
        std::fs::write(&file, archive.into_inner().unwrap()).unwrap();
        extract(File::open(&file).unwrap(), dir.path(), &Progress::default()).unwrap();
        assert_eq!(std::fs::read(dir.path().join("a/layer.tar")).unwrap(), b"layer");
        assert!(!dir.path().join("d/layer.tar").exists());
    }
}

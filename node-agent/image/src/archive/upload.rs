//! Lists the blobs and manifests that a push of an archive sends: all platforms that the archive has, with
//! their digests unchanged.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_protocol::image::{INDEX_TYPE, MANIFEST_TYPE, is_digest};

use super::{Archive, LocalImage, Section, files::blob_path};
use crate::{
    Error,
    layer::{self, GZIP_MAGIC, is_compressed},
    manifest::{Document, sha256},
    platform::Host,
};

/// The most manifests and indexes that are read for one image.
const MAX_MANIFESTS: usize = 256;

/// One image of an archive, as a registry takes it.
#[derive(Debug, Default)]
pub struct Upload {
    /// The image's full names.
    pub names: Vec<String>,
    /// Configs and layers, by digest. `None` where the archive lacks one, which the cluster may have.
    pub blobs: BTreeMap<String, Option<Section>>,
    /// The digest and content of each manifest and index. Each comes after those that it refers to, so the
    /// names belong to the last.
    pub manifests: Vec<(String, Vec<u8>)>,
}

impl Upload {
    /// Returns the digest that the names get.
    pub fn digest(&self) -> &str {
        self.manifests.last().map_or("", |(digest, _)| digest)
    }

    /// Returns whether a registry can verify the upload: all digests are SHA-256, and no name has a digest
    /// other than the image's.
    pub fn is_verifiable(&self) -> bool {
        let mut named = self.names.iter().filter_map(|name| name.split_once('@'));
        let mut digests = self
            .blobs
            .keys()
            .chain(self.manifests.iter().map(|(digest, _)| digest));
        named.all(|(_, digest)| digest == self.digest()) && digests.all(|digest| is_digest(digest))
    }

    pub(crate) fn matches_image(&self, image: &LocalImage) -> bool {
        self.names == names(image)
    }

    fn add_manifest(&mut self, manifest: &Value) {
        let bytes = manifest.to_string().into_bytes();
        self.manifests.push((sha256(&bytes), bytes));
    }
}

fn names(image: &LocalImage) -> Vec<String> {
    image.names.iter().map(crate::full_name).collect()
}

impl Archive {
    /// Returns the archive's named images, whatever this machine's platform is; blocks.
    pub fn uploads(&self) -> Result<Vec<Upload>, Error> {
        let uploads = self.images(&Host::any()).and_then(|images| {
            images
                .iter()
                .filter(|image| !image.names.is_empty())
                .map(|image| self.upload(image))
                .collect()
        });
        uploads.map_err(|error| self.failed(error))
    }

    fn upload(&self, image: &LocalImage) -> Result<Upload> {
        let mut upload = Upload {
            names: names(image),
            ..Upload::default()
        };
        let mut budget = MAX_MANIFESTS;
        let named = image
            .digests
            .iter()
            .find(|digest| upload.names.iter().all(|name| name.ends_with(*digest)));
        match named.or(image.digests.first()) {
            None => self.add_docker_image(&mut upload, image)?,
            Some(digest) if named.is_some() || image.platforms.len() < 2 => {
                self.add_tree(&mut upload, digest, &mut budget)?
            }
            Some(_) => {
                for (digest, _) in &image.platforms {
                    self.add_platform(&mut upload, digest, &mut budget)?;
                }
                let entries = Vec::from_iter(image.platforms.iter().map(|(_, entry)| entry));
                upload.add_manifest(
                    &json!({"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": entries}),
                );
            }
        }
        Ok(upload)
    }

    fn add_tree(&self, upload: &mut Upload, digest: &str, budget: &mut usize) -> Result<()> {
        ensure!(*budget > 0, "more than {MAX_MANIFESTS} manifests");
        *budget -= 1;
        let bytes = self.files.blob(digest)?;
        let document: Document = skiff_formats::go_json::from_slice(&bytes)?;
        for entry in document.manifests.iter().flatten() {
            self.add_platform(upload, &entry.digest, budget)?;
        }
        // A blob that cannot be opened is recorded as one that the archive lacks.
        for blob in document.layers.iter().chain(&document.config) {
            upload.blobs.insert(
                blob.digest.clone(),
                self.files.open(&blob_path(&blob.digest)?).ok(),
            );
        }
        upload.manifests.push((digest.into(), bytes));
        Ok(())
    }

    /// Adds an entry of an index if the archive has all of it. Engines save only the platforms that they have
    /// pulled.
    fn add_platform(&self, upload: &mut Upload, digest: &str, budget: &mut usize) -> Result<()> {
        let mut part = Upload::default();
        if self.files.has(&blob_path(digest)?) {
            self.add_tree(&mut part, digest, budget)?;
        }
        if !part.blobs.is_empty() && part.blobs.values().all(Option::is_some) {
            upload.blobs.extend(part.blobs);
            upload.manifests.extend(part.manifests);
        }
        Ok(())
    }

    /// Writes the manifest that a classic `docker save` archive lacks.
    fn add_docker_image(&self, upload: &mut Upload, image: &LocalImage) -> Result<()> {
        let mut add = |kind: &str, digest: String, file: Section| {
            let media_type = format!("application/vnd.oci.image.{kind}");
            let descriptor = json!({"mediaType": media_type, "digest": digest, "size": file.length()});
            upload.blobs.insert(digest, Some(file));
            descriptor
        };
        let config = add(
            "config.v1+json",
            image.id.clone(),
            self.files.open(&image.config_path)?,
        );
        let mut layers = Vec::new();
        for (path, diff_id) in image.layers.iter().zip(&image.config.diff_ids) {
            let file = self.files.open(path)?;
            let magic = file.magic()?;
            layers.push(if is_compressed(&magic) {
                let kind = if magic.starts_with(GZIP_MAGIC) {
                    "layer.v1.tar+gzip"
                } else {
                    "layer.v1.tar+zstd"
                };
                add(kind, layer::digest(file.clone())?, file)
            } else {
                add("layer.v1.tar", diff_id.clone(), file)
            });
        }
        upload.add_manifest(
            &json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers}),
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Progress,
        testing::{Blobs, entry, layer},
    };

    #[test]
    fn an_upload_has_the_platforms_that_the_archive_has_whole() {
        let dir = tempfile::tempdir().unwrap();
        let mut blobs = Blobs::default();
        let platforms = ["amd64", "arm64", "s390x", "riscv64"].map(|architecture| {
            let mut image = blobs.image("sh", &[layer(&[entry(architecture, "")])]);
            image["platform"]["architecture"] = architecture.into();
            image
        });
        let digest = |descriptor: &Value| descriptor["digest"].as_str().unwrap().to_owned();
        blobs.0.remove(&sha256(&layer(&[entry("s390x", "")])));
        blobs.0.remove(&digest(&platforms[3]));
        let index = blobs.index(&platforms);
        blobs.write_layout(dir.path(), &index);
        let upload = |name: &str| {
            let archive = Archive::open(dir.path(), None, Some(name), dir.path(), &Progress::default());
            archive.unwrap().uploads().unwrap().remove(0)
        };
        let nested = upload("r.test/a:1");
        let manifests: Vec<_> = nested
            .manifests
            .iter()
            .map(|(digest, _)| digest.clone())
            .collect();
        assert_eq!(manifests, [&platforms[0], &platforms[1], &index].map(digest));
        assert!(nested.is_verifiable() && !upload(&format!("r.test/a@{}", sha256(b""))).is_verifiable());

        // The platforms as entries of `index.json` itself.
        std::fs::write(dir.path().join("index.json"), &blobs.0[&digest(&index)]).unwrap();
        let flat = upload("r.test/a:1");
        assert_eq!((flat.manifests.len(), flat.blobs.len()), (3, 4));
    }
}

//! Imports the images of an [`Archive`] into the store, in two steps, so that a push to the cluster can come
//! between them.

use std::{collections::BTreeSet, fs::File, panic::resume_unwind, path::Path, thread, time::SystemTime};

use anyhow::Context as _;
use parking_lot::Mutex;

use crate::{
    Archive, Error, Image, ImageStore, Origin, Progress, Upload,
    archive::LocalImage,
    blobs::spare_bytes,
    fetch::PARALLEL_LAYERS,
    index::{Index, Names, Record},
    locks::LayerLease,
    platform::Host,
    provenance::Provenance,
};

/// The room that an archive's blobs and its unpacked layers may need, in multiples of its size. It is
/// generous, because the size of a compressed layer is unknown until it is unpacked.
const ROOM_PER_BYTE: u64 = 32;

/// Images whose layers are verified and unpacked, and which have no names in the store yet.
pub struct Import {
    store: ImageStore,
    images: Vec<(LocalImage, LayerLease)>,
}

impl ImageStore {
    /// Imports an OCI layout directory or tar, or a `docker save` archive, for this machine; `name` overrides
    /// its names.
    pub async fn import(&self, source: &Path, name: Option<&str>) -> Result<Vec<Image>, Error> {
        let source = source.to_owned();
        let name = name.map(str::to_owned);
        let progress = Progress::default();
        self.on_disk(move |store| {
            let archive = Archive::open(&source, None, name.as_deref(), store.spool(), &progress)?;
            store.unpack(&archive, &progress)?.commit(&[])
        })
        .await
    }

    /// Returns a directory for temporary files on the store's filesystem.
    pub fn spool(&self) -> &Path {
        self.inner.tmp.path()
    }

    /// Returns whether the disk is known to have room for both the blobs and the unpacked layers of an
    /// archive, beside its reserve; blocks.
    pub fn has_room_for(&self, archive: &Archive) -> bool {
        let spare = File::open(self.spool()).and_then(|dir| spare_bytes(&dir));
        spare.is_ok_and(|spare| spare / ROOM_PER_BYTE >= archive.files.size())
    }

    /// Gives an image a further tag, as an import for this machine would; blocks.
    pub fn tag(&self, source: &str, target: &str) -> Result<Image, Error> {
        let absent = || Error::NotFound {
            reference: source.to_owned(),
        };
        let index = Index::read(&self.inner.config.dir)?;
        let (id, record) = index.lookup(source)?.ok_or_else(absent)?;
        let names = Names {
            origin: Some(Origin::Imported(SystemTime::now())),
            ..Names::new(&[crate::parse(target)?], &[])
        };
        let record = Record {
            layers: record.layers.clone(),
            process: record.process.clone(),
            ..Record::default()
        };
        self.add(id, record, &names)?.ok_or_else(absent)
    }

    /// Unpacks the layers of an archive's images for this platform, unless they may be reused; blocks.
    #[tracing::instrument(name = "import", skip_all)]
    pub fn unpack(&self, archive: &Archive, progress: &Progress) -> Result<Import, Error> {
        let mut delivered = BTreeSet::new();
        let unpack = |image: LocalImage| {
            let lease = self.lease(self.layer_dirs(&image.config.diff_ids));
            let mut missing =
                self.missing_layers(&image.config.diff_ids, &image.layers, &Provenance::ARCHIVE)?;
            // The images of one archive may share layers.
            missing.retain(|(diff_id, _)| delivered.insert((*diff_id).to_owned()));
            // The sizes are only for the progress. The unpacking reports a file that cannot be opened.
            let files = missing
                .iter()
                .filter_map(|(_, path)| archive.files.open(path).ok());
            progress.start(files.map(|file| file.length()).sum());
            self.unpack_layers(archive, &missing, progress)?;
            Ok((image, lease))
        };
        let images = archive
            .images(&Host::current())
            .and_then(|images| images.into_iter().map(unpack).collect());
        Ok(Import {
            store: self.clone(),
            images: images.map_err(|error| archive.failed(error))?,
        })
    }

    /// Unpacks several layers at once, so that one's sync does not hold up the next; blocks. Each is given by
    /// its diff id and its path in the archive. No further layer is started after a failure.
    fn unpack_layers(
        &self,
        archive: &Archive,
        layers: &[(&str, &String)],
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let queue = Mutex::new(layers.iter());
        let span = tracing::Span::current();
        let work = || {
            let _entered = span.enter();
            let unpacked = std::iter::from_fn(|| queue.lock().next()).try_for_each(|(diff_id, path)| {
                let layer = progress.counting(archive.files.open(path)?);
                anyhow::Ok(self.unpack_layer(diff_id, layer, None)?)
            });
            *queue.lock() = [].iter();
            unpacked
        };
        thread::scope(|scope| {
            // A thread that cannot be started leaves its layers to the others.
            let start = |_| {
                thread::Builder::new()
                    .name("unpack".into())
                    .spawn_scoped(scope, work)
            };
            let threads = Vec::from_iter((1..PARALLEL_LAYERS.min(layers.len())).flat_map(start));
            let mut unpacked = work();
            for thread in threads {
                unpacked = unpacked.and(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
            }
            unpacked
        })
    }
}

impl Import {
    /// Names the images; blocks. The names in `pushed` follow the cluster from now on. The returned images
    /// have only the names that this import gave them.
    pub fn commit(self, pushed: &[Upload]) -> Result<Vec<Image>, Error> {
        let mut images = Vec::<Image>::new();
        let mut given = BTreeSet::new();
        for (mut found, _lease) in self.images {
            let upload = pushed.iter().find(|upload| upload.matches_image(&found));
            if let Some(digest) = upload.map(Upload::digest) {
                found.digests.retain(|known| known != digest);
                found.digests.insert(0, digest.into());
            }
            let origin = upload.map_or(Origin::Imported(SystemTime::now()), |_| Origin::Cluster);
            let names = Names {
                origin: Some(origin),
                ..Names::new(&found.names, &found.digests)
            };
            let record = Record {
                layers: found.config.diff_ids,
                process: found.config.process,
                verified: true,
                ..Record::default()
            };
            let added = self
                .store
                .add(&found.id, record, &names)?
                .context("a layer was removed meanwhile; import the image again");
            let mut image =
                added.map_err(|error| Error::store("import into", &self.store.inner.config.dir, error))?;
            given.extend(names.tags.into_iter().chain(names.digests));
            image.tags.retain(|name| given.contains(name));
            image.digests.retain(|name| given.contains(name));
            images.retain(|earlier| earlier.id != image.id);
            images.push(image);
        }
        Ok(images)
    }
}

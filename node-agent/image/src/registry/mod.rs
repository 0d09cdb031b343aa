//! Pulling from registries (distribution-spec).
//!
//! A pull tries each mirror and then the registry; for each of them its endpoints (`endpoint.rs`); for each endpoint the
//! matching credentials and then none. One such try is a `Puller`.

mod auth;
mod endpoint;
mod http;
#[cfg(test)]
mod mock;
mod session;
#[cfg(test)]
mod tests;
mod tls;

use std::{io, time::SystemTime};

use futures::{StreamExt, TryStreamExt, stream};
use reqwest::StatusCode;
use tokio::sync::{mpsc, oneshot};
use tokio_util::io::{StreamReader, SyncIoBridge};

pub use self::endpoint::{check_mirror, check_registry};
use self::{
    endpoint::{Endpoint, Location},
    http::{Http, RequestError},
    session::Session,
};
use crate::{
    Credentials, Error, Image, ImageStore, Keyring, Progress, Reference,
    credentials::node_logins,
    index::{Index, Names, Record},
    manifest::{self, Descriptor, ImageConfig, Manifest, Search, Step},
    reference::canonical_host,
};

/// Layers fetched and unpacked at once.
const PARALLEL_LAYERS: usize = 4;
/// Chunks of a layer that may wait for the unpacking thread.
const QUEUED_CHUNKS: usize = 4;

/// Tries the mirrors of the registry, then the registry itself.
pub async fn pull(
    store: &ImageStore,
    reference: &Reference,
    keyring: &Keyring,
    progress: &Progress,
) -> Result<Image, Error> {
    let busy = store.busy(&reference.whole());
    let _alone = busy.lock().await;
    let pull = Pull {
        store,
        reference,
        keyring,
        progress,
    };
    let mut failures = Vec::new();
    for (registry, mirror) in &store.inner.config.mirrors {
        if !endpoint::is_mirrored(registry, reference) {
            continue;
        }
        match pull.try_source(Some(mirror)).await {
            Ok(image) => return Ok(image),
            Err(error) => {
                let reason = format!("{:#}", anyhow::Error::new(error));
                tracing::warn!(%reference, mirror, error = reason, "mirror failed");
                failures.push((mirror.clone(), reason));
            }
        }
    }
    pull.try_source(None).await.map_err(|error| {
        failures
            .into_iter()
            .rfold(error, |source, (mirror, reason)| Error::Mirror {
                mirror,
                reason,
                source: source.into(),
            })
    })
}

struct Pull<'a> {
    store: &'a ImageStore,
    reference: &'a Reference,
    keyring: &'a Keyring,
    progress: &'a Progress,
}

impl Pull<'_> {
    /// Pulls from a mirror, or from the registry itself.
    async fn try_source(&self, mirror: Option<&str>) -> Result<Image, Error> {
        let config = &self.store.inner.config;
        let bad_address = |error| self.broken("read the registry's address", error);
        let location =
            Location::parse(mirror.unwrap_or(self.reference.resolve_registry())).map_err(bad_address)?;
        let host = canonical_host(&location.host);
        let repository = location.repository(self.reference.repository());
        let logins = node_logins(&config.user_files.logins, &host, &repository).await;
        let mut credentials = self.keyring.lookup(&host, &repository);
        for login in logins.credentials.into_iter().chain([Credentials::Anonymous]) {
            if !credentials.contains(&login) {
                credentials.push(login);
            }
        }
        let mut failure: Option<Error> = None;
        for endpoint in location
            .endpoints(&config.insecure_registries)
            .map_err(bad_address)?
        {
            let upstream = mirror.map(|_| self.reference.registry());
            match self
                .try_endpoint(&location, &endpoint, upstream, &credentials)
                .await
            {
                Ok(image) => return Ok(image),
                Err(error @ Error::Store { .. }) => return Err(error),
                Err(error)
                    if failure
                        .as_ref()
                        .is_none_or(|first| relevance(&error) > relevance(first)) =>
                {
                    failure = Some(error)
                }
                Err(_) => {}
            }
        }
        let mut failure = failure.unwrap_or_else(|| bad_address(anyhow::anyhow!("it has no endpoint")));
        if let Error::Denied { reason, .. } = &mut failure {
            reason.extend(
                logins
                    .problems
                    .iter()
                    .map(|problem| format!("; cannot use the login in {problem}")),
            );
        }
        Err(failure)
    }

    /// Tries each set of credentials until one is accepted. If none is, the error is that of the first.
    async fn try_endpoint(
        &self,
        location: &Location,
        endpoint: &Endpoint,
        upstream: Option<&str>,
        credentials: &[Credentials],
    ) -> Result<Image, Error> {
        let dirs = self.store.inner.config.user_files.certificate_dirs.iter();
        let dirs = dirs.map(|dir| dir.join(canonical_host(&location.host))).collect();
        let http = Http::new(endpoint, dirs, !location.is_loopback()).await;
        let http = http.map_err(|error| self.broken("set up TLS", error))?;
        let mut first = None;
        for credentials in credentials {
            let session = Session {
                http: &http,
                root: &endpoint.root,
                repository: self.reference.repository(),
                upstream,
                credentials,
                authorizations: Default::default(),
            };
            match (Puller { pull: self, session }).pull().await {
                // Some registries hide a private repository behind 404.
                Err(error @ (Error::Denied { .. } | Error::NotFound { .. })) => first = first.or(Some(error)),
                // Token services also refuse a login with 400.
                Err(error) if status(&error) == Some(StatusCode::BAD_REQUEST) => {
                    first = first.or(Some(error))
                }
                result => return result,
            }
        }
        Err(first.unwrap_or_else(|| self.broken("log in", anyhow::anyhow!("no credentials to try"))))
    }

    fn broken(&self, operation: &str, source: impl Into<anyhow::Error>) -> Error {
        Error::Pull {
            reference: self.reference.whole(),
            operation: operation.to_owned(),
            source: source.into(),
        }
    }
}

fn request_error(error: &Error) -> Option<&RequestError> {
    match error {
        Error::Pull { source, .. } => source.downcast_ref(),
        _ => None,
    }
}

fn status(error: &Error) -> Option<StatusCode> {
    match request_error(error)? {
        RequestError::Status { status, .. } => Some(*status),
        _ => None,
    }
}

const FETCH_MANIFEST: &str = "fetch the manifest";

/// Orders the failures of a registry's endpoints. All but one only mean that the scheme or the path was wrong.
fn relevance(error: &Error) -> u8 {
    let is_first_request = matches!(error, Error::Pull { operation, .. } if operation == FETCH_MANIFEST);
    match (error, request_error(error)) {
        // A TLS server's answer to plain HTTP.
        _ if is_first_request && status(error) == Some(StatusCode::BAD_REQUEST) => 1,
        (_, Some(RequestError::Transport(_))) if is_first_request => 0,
        (Error::NotFound { .. }, _) => 2,
        _ => 3,
    }
}

/// One try: one endpoint with one set of credentials.
struct Puller<'a> {
    pull: &'a Pull<'a>,
    session: Session<'a>,
}

impl Puller<'_> {
    async fn pull(&self) -> Result<Image, Error> {
        let Pull { store, reference, .. } = *self.pull;
        let name = reference.digest().or(reference.tag()).unwrap_or("latest");
        let digest = self.session.manifest_digest(name).await;
        if let Some(digest) = digest.map_err(|e| self.failed(FETCH_MANIFEST, e))?
            && let Some(image) = self.reuse(reference.digest().unwrap_or(&digest)).await?
        {
            return Ok(image);
        }
        let (manifest, digests) = self.manifest(name).await?;
        let config = self.config(&manifest).await?;
        let _hold = store.hold(store.layer_dirs(&config.diff_ids));
        let record = Record {
            layers: config.diff_ids,
            process: config.process,
            ..Record::default()
        };
        // Another process may remove a layer that was here.
        loop {
            self.layers(&manifest, &record.layers).await?;
            if let Some(image) = self.add(&manifest.config.digest, &record, &digests).await? {
                return Ok(image);
            }
        }
    }

    /// Names the image with this digest, if the store has all of it.
    async fn reuse(&self, digest: &str) -> Result<Option<Image>, Error> {
        let index = self
            .on_disk(|store| Index::read(&store.inner.config.dir))
            .await??;
        match index.find(&format!("{}@{digest}", crate::repository(self.pull.reference))) {
            Some((id, record)) => self.add(id, record, &[digest.to_owned()]).await,
            None => Ok(None),
        }
    }

    async fn add(&self, id: &str, record: &Record, digests: &[String]) -> Result<Option<Image>, Error> {
        let names = Names::new(std::slice::from_ref(self.pull.reference), digests);
        let record = Record {
            used: Some(SystemTime::now()),
            ..record.clone()
        };
        let id = id.to_owned();
        self.on_disk(move |store| store.add(&id, record, &names)).await?
    }

    /// Runs `work` on a blocking thread, because the store's filesystem may hang.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ImageStore) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let store = self.pull.store.clone();
        let done = tokio::task::spawn_blocking(move || work(&store)).await;
        done.map_err(|e| self.pull.broken("use the image store", e))
    }

    /// Fetches the manifest for this platform. Also returns the digests that lead to it, outermost first.
    async fn manifest(&self, tag_or_digest: &str) -> Result<(Box<Manifest>, Vec<String>), Error> {
        let (mut search, mut digests) = (Search::new(), Vec::new());
        let mut name = tag_or_digest.to_owned();
        let invalid = |error| self.pull.broken("read the manifest", error);
        loop {
            let bytes = self.session.document("manifests", &name).await;
            let bytes = bytes.map_err(|e| self.failed(FETCH_MANIFEST, e))?;
            if name.contains(':') {
                manifest::verify(&bytes, &name).map_err(invalid)?;
                digests.push(name);
            } else {
                digests.push(manifest::sha256(&bytes));
            }
            match search.visit(&bytes).map_err(invalid)? {
                Step::Found(manifest) => return Ok((manifest, digests)),
                Step::Read(digest) => name = digest,
            }
        }
    }

    async fn config(&self, manifest: &Manifest) -> Result<ImageConfig, Error> {
        let bytes = self.session.document("blobs", &manifest.config.digest).await;
        let bytes = bytes.map_err(|e| self.failed("fetch the config", e))?;
        manifest::verify(&bytes, &manifest.config.digest)
            .and_then(|()| ImageConfig::parse(&bytes, manifest.layers.len()))
            .map_err(|e| self.pull.broken("read the config", e))
    }

    /// Fetches and unpacks the layers that are missing, several at once, each while it arrives.
    async fn layers(&self, manifest: &Manifest, diff_ids: &[String]) -> Result<(), Error> {
        let (diff_ids, blobs) = (diff_ids.to_vec(), manifest.layers.clone());
        let find_missing = move |store: &ImageStore| -> Vec<_> {
            let missing = store.missing_layers(&diff_ids, &blobs).into_iter();
            missing
                .map(|(diff_id, blob)| (diff_id.to_owned(), blob.clone()))
                .collect()
        };
        let missing = self.on_disk(find_missing).await?;
        let sizes = missing.iter().map(|(_, blob)| blob.size);
        self.pull.progress.start(sizes.fold(0, u64::saturating_add));
        // Collected, because a stream over the closure is not `Send` in the compiler's eyes.
        let layers: Vec<_> = missing
            .iter()
            .map(|(diff_id, blob)| self.layer(blob, diff_id))
            .collect();
        stream::iter(layers)
            .buffer_unordered(PARALLEL_LAYERS)
            .try_collect()
            .await
    }

    async fn layer(&self, blob: &Descriptor, diff_id: &str) -> Result<(), Error> {
        let Pull { store, progress, .. } = *self.pull;
        let busy = store.busy(diff_id);
        let _alone = busy.lock().await;
        let wanted = diff_id.to_owned();
        if self.on_disk(move |store| store.has_layer(&wanted)).await? {
            progress.advance(blob.size);
            return Ok(());
        }
        let (chunks, mut queue) = mpsc::channel(QUEUED_CHUNKS);
        let queue = stream::poll_fn(move |context| queue.poll_recv(context)).map(io::Result::Ok);
        let reader = SyncIoBridge::new(StreamReader::new(queue));
        let (done, unpacked) = oneshot::channel();
        let (store, diff_id) = (store.clone(), diff_id.to_owned());
        // Not in the blocking pool: downloads resolve host names there, and would wait behind the threads that wait for them.
        std::thread::Builder::new()
            .name("unpack".into())
            .spawn(move || {
                let result = store.unpack_layer(&diff_id, reader);
                drop(store);
                let _ = done.send(result);
            })
            .map_err(|e| self.pull.broken("unpack a layer", e))?;
        let downloaded = self.session.download(blob, chunks, progress).await;
        let unpacked = unpacked
            .await
            .map_err(|e| self.pull.broken("unpack a layer", e))?;
        // A failed download also makes the unpacking fail, but is the cause.
        downloaded
            .map_err(|e| self.failed("fetch a layer", e))
            .and(unpacked)
    }

    fn failed(&self, operation: &str, error: RequestError) -> Error {
        let reference = self.pull.reference.whole();
        match error {
            RequestError::Status {
                status: StatusCode::NOT_FOUND,
                ..
            } if operation == FETCH_MANIFEST => Error::NotFound { reference },
            RequestError::Status {
                status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN,
                ..
            } => Error::Denied {
                reference,
                reason: format!("access denied with {:?}: {error}", self.session.credentials),
            },
            _ => self.pull.broken(operation, error),
        }
    }
}

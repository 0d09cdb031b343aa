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
#[cfg(test)]
mod turn_tests;

use reqwest::StatusCode;

pub use self::endpoint::{check_mirror, check_registry};
use self::{
    endpoint::{Endpoint, Location},
    http::{Http, RequestError},
    session::Session,
};
use crate::{
    BlobKey, Credentials, Error, Image, ImageStore, Keyring, Progress, Reference,
    credentials::node_logins,
    fetch::LayerSource,
    index::Names,
    manifest::{self, Descriptor, ImageConfig, Manifest, Search, Step},
    peers::Share,
    reference::canonical_host,
};

/// Tries the mirrors of the registry, then the registry itself.
pub async fn pull(
    store: &ImageStore,
    reference: &Reference,
    keyring: &Keyring,
    progress: &Progress,
) -> Result<Image, Error> {
    let _turn = store.pull_turn(&reference.whole()).await;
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

impl LayerSource for Puller<'_> {
    fn name(&self) -> String {
        let (root, credentials) = (self.session.root, self.session.credentials);
        // The image's repository also names the upstream of a mirror. A registry may limit the rate of each user.
        let repository = crate::repository(self.pull.reference);
        format!("{root} {repository} {credentials:?}")
    }

    async fn layer(&self, blob: &Descriptor, diff_id: &str) -> Result<(), Error> {
        let Pull { store, progress, .. } = *self.pull;
        let mut share = self.share(&blob.digest, blob.size, Some(diff_id)).await;
        loop {
            let (chunks, unpacked) =
                store.unpacker(diff_id, share.as_mut().and_then(|share| share.cache.take()));
            let from_peers = match &mut share {
                Some(share) => share.layer(blob.size, &chunks, progress).await,
                None => 0,
            };
            let downloaded = if from_peers >= blob.size.max(1) || chunks.is_closed() {
                drop(chunks);
                Ok(())
            } else {
                self.session.download(blob, from_peers, chunks, progress).await
            };
            let unpacked = unpacked.await;
            // A failed download also makes the unpacking fail, but is the cause.
            downloaded.map_err(|e| self.failed("fetch a layer", e))?;
            match (unpacked, share.take()) {
                (Err(error), Some(mut share)) if from_peers > 0 => share.fail(&error).await,
                (unpacked, _) => return unpacked,
            }
        }
    }
}

impl Puller<'_> {
    /// Pulls the image. The registry itself always resolves the name, with the pod's credentials. Peers deliver only the blobs that this
    /// digest leads to.
    async fn pull(&self) -> Result<Image, Error> {
        let Pull {
            store,
            reference,
            progress,
            ..
        } = *self.pull;
        let names = |digests: &[String]| Names::new(std::slice::from_ref(reference), digests);
        let name = reference.digest().or(reference.tag()).unwrap_or("latest");
        let digest = self
            .session
            .manifest_digest(name)
            .await
            .map_err(|e| self.failed(FETCH_MANIFEST, e))?;
        let digest = digest.map(|told| reference.digest().map_or(told, str::to_owned));
        if digest.is_some()
            && let Some(image) = store.reuse(names(digest.as_slice())).await?
        {
            return Ok(image);
        }
        let (manifest, digests) = self.manifest(name, digest).await?;
        let config = self.config(&manifest).await?;
        store
            .assemble(self, &manifest, config, &names(&digests), progress)
            .await
    }

    async fn share(&self, digest: &str, size: u64, diff_id: Option<&str>) -> Option<Share<'_>> {
        let key = BlobKey::pulled(&crate::repository(self.pull.reference), digest, diff_id);
        Share::join(self.pull.store, key, digest, size).await
    }

    /// Fetches a manifest or config. It may come from a peer if the registry has `granted` its digest.
    async fn document(&self, kind: &str, name: &str, granted: Option<&str>) -> Result<Vec<u8>, RequestError> {
        let from_registry = self.session.document(kind, name);
        let Some(digest) = granted else {
            return from_registry.await;
        };
        let Some(mut share) = self.share(digest, 0, None).await else {
            return from_registry.await;
        };
        let bytes = match share.document(digest).await {
            Some(bytes) => bytes,
            None => from_registry.await?,
        };
        share.keep(bytes.clone()).await;
        Ok(bytes)
    }

    /// Fetches the manifest for this platform. Also returns the digests that lead to it, outermost first.
    async fn manifest(
        &self,
        tag_or_digest: &str,
        mut granted: Option<String>,
    ) -> Result<(Box<Manifest>, Vec<String>), Error> {
        let (mut search, mut digests) = (Search::new(), Vec::new());
        let mut name = tag_or_digest.to_owned();
        let invalid = |error| self.pull.broken("read the manifest", error);
        loop {
            let bytes = self.document("manifests", &name, granted.as_deref()).await;
            let bytes = bytes.map_err(|e| self.failed(FETCH_MANIFEST, e))?;
            if name.contains(':') {
                manifest::verify(&bytes, &name).map_err(invalid)?;
                digests.push(name);
            } else {
                digests.push(manifest::sha256(&bytes));
            }
            match search.visit(&bytes).map_err(invalid)? {
                Step::Found(manifest) => return Ok((manifest, digests)),
                Step::Read(digest) => (name, granted) = (digest.clone(), Some(digest)),
            }
        }
    }

    async fn config(&self, manifest: &Manifest) -> Result<ImageConfig, Error> {
        let digest = &manifest.config.digest;
        let bytes = self.document("blobs", digest, Some(digest)).await;
        let bytes = bytes.map_err(|e| self.failed("fetch the config", e))?;
        manifest::verify(&bytes, digest)
            .and_then(|()| ImageConfig::parse(&bytes, manifest.layers.len()))
            .map_err(|e| self.pull.broken("read the config", e))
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

//! Pulling from registries (distribution-spec).
//!
//! A pull tries each mirror and then the registry (`route.rs`); for each of them its endpoints
//! (`endpoint.rs`); for each endpoint the matching credentials and then none. One such try is a `Puller`.

mod access;
mod auth;
mod challenge;
#[cfg(test)]
mod concurrency_tests;
mod earlier_releases;
mod endpoint;
mod file;
mod http;
mod listeners;
#[cfg(test)]
pub(crate) mod mock;
mod node;
#[cfg(test)]
mod outage_tests;
#[cfg(test)]
mod reader_tests;
#[cfg(test)]
mod reuse_tests;
mod route;
mod session;
mod settings;
#[cfg(test)]
mod tests;
mod tls;

use futures::future::BoxFuture;
use reqwest::StatusCode;

pub use self::{
    access::Answers,
    endpoint::{check_mirror, check_registry},
    file::RegistriesError,
    listeners::{ListenerCheck, unverified_addresses},
    node::NodeFiles,
    settings::{Mirrors, Registries, TlsSettings},
};
use self::{
    endpoint::Endpoint,
    http::{Http, RequestError},
    node::NodeSettings,
    route::{Route, SourceAttempts},
    session::Session,
};
use crate::{
    BlobKey, Credentials, Error, Image, ImageStore, Keyring, Progress, Reader, Reference,
    fetch::LayerSource,
    index::Names,
    manifest::{self, Descriptor, ImageConfig, Manifest, Search, Step},
    peers::Share,
};

/// Pulls an image from the mirrors of its registry, or from the registry itself.
pub async fn pull(
    store: &ImageStore,
    reference: &Reference,
    keyring: &Keyring,
    progress: &Progress,
    answers: &mut Answers,
) -> Result<Image, Error> {
    let _locks = store.lock_pull(&reference.whole()).await;
    let pull = Pull::new(store, reference, keyring, progress);
    pull.try_sources::<WholeImage>(answers).await
}

/// Asks the sources of [`pull`] for the digest of a name.
pub async fn resolve(store: &ImageStore, reference: &Reference, keyring: &Keyring) -> Result<String, Error> {
    let progress = Progress::default();
    let pull = Pull::new(store, reference, keyring, &progress);
    pull.try_sources::<DigestOnly>(&mut Answers::default()).await
}

/// The result of a try, with the digests that the name leads to, outermost first.
type Tried<T> = Result<(T, Vec<String>), Error>;

/// The work of a try.
trait Operation {
    type Output: Send;
    /// Whether the work goes beyond resolving the name.
    const FETCHES_CONTENT: bool;

    /// Does the work.
    fn run<'a>(puller: &'a Puller<'a>) -> BoxFuture<'a, Tried<Self::Output>>;
}

struct WholeImage;

impl Operation for WholeImage {
    type Output = Image;
    const FETCHES_CONTENT: bool = true;

    fn run<'a>(puller: &'a Puller<'a>) -> BoxFuture<'a, Tried<Image>> {
        Box::pin(puller.pull())
    }
}

struct DigestOnly;

impl Operation for DigestOnly {
    type Output = String;
    const FETCHES_CONTENT: bool = false;

    fn run<'a>(puller: &'a Puller<'a>) -> BoxFuture<'a, Tried<String>> {
        Box::pin(async move {
            let session = &puller.session;
            let name = puller.tag_or_digest();
            let failed = |error| puller.failed(FETCH_MANIFEST, error);
            let digest = match session.manifest_digest(name).await.map_err(failed)? {
                Some(digest) => digest,
                None => {
                    let bytes = session.document("manifests", name).await.map_err(failed)?;
                    // A web server may answer every path with its start page.
                    let checked = manifest::check_document(&bytes);
                    checked.map_err(|error| puller.pull.pull_error("read the manifest", error))?;
                    manifest::sha256(&bytes)
                }
            };
            Ok((digest.clone(), vec![digest]))
        })
    }
}

#[derive(Clone, Copy)]
struct Pull<'a> {
    store: &'a ImageStore,
    reference: &'a Reference,
    keyring: &'a Keyring,
    progress: &'a Progress,
    /// The settings in the files of a kind node.
    node: Option<&'a NodeSettings>,
    /// The digest in the name, or the one that another source has given its tag.
    digest: Option<&'a str>,
}

impl<'a> Pull<'a> {
    fn new(
        store: &'a ImageStore,
        reference: &'a Reference,
        keyring: &'a Keyring,
        progress: &'a Progress,
    ) -> Self {
        Self {
            store,
            reference,
            keyring,
            progress,
            node: None,
            digest: reference.digest(),
        }
    }

    /// Tries the mirrors of the registry, then the registry itself.
    async fn try_sources<O: Operation>(self, answers: &mut Answers) -> Result<O::Output, Error> {
        let mut node = None;
        if let Some(files) = self.store.node_files.clone() {
            let registry = self.reference.registry().to_owned();
            let read = move |_: &ImageStore| NodeSettings::read(files, &registry);
            let settings = self.store.on_disk(read).await;
            node = Some(settings.map_err(|error| self.pull_error("read the settings", error))?);
        }
        let node = node.as_ref();
        let pull = Pull { node, ..self };
        let is_divided = |route: &Route<'_>| route.can_resolve() != route.can_pull();
        if pull.digest.is_some() || !O::FETCHES_CONTENT || !pull.routes().iter().any(is_divided) {
            return pull.try_routes::<O>(answers).await;
        }
        let digest = pull.try_routes::<DigestOnly>(answers).await?;
        let pinned = crate::parse(&format!("{}@{digest}", crate::repository(self.reference)))?;
        let digest = pinned.digest();
        Pull { digest, ..pull }.try_routes::<O>(answers).await
    }

    /// Tries the routes that may resolve the tag, or else serve the digest.
    async fn try_routes<O: Operation>(&self, answers: &mut Answers) -> Result<O::Output, Error> {
        let mut routes = self.routes();
        routes.retain(|route| match self.digest {
            Some(_) => route.can_pull(),
            None => route.can_resolve(),
        });
        let Some((last, mirrors)) = routes.split_last() else {
            let error = anyhow::anyhow!("the node's hosts.toml needs the capabilities pull and resolve");
            return Err(self.pull_error("choose a host", error));
        };
        let mut failures = Vec::new();
        for mirror in mirrors {
            match self.try_route::<O>(mirror, answers).await {
                Ok(output) => return Ok(output),
                Err(error) => {
                    let reason = format!("{:#}", anyhow::Error::new(error));
                    tracing::warn!(mirror = mirror.address, error = reason, "mirror failed");
                    failures.push((mirror.address.clone(), reason));
                }
            }
        }
        answers.is_outage = false;
        self.try_route::<O>(last, answers).await.map_err(|error| {
            failures
                .into_iter()
                .rfold(error, |source, (mirror, reason)| Error::Mirror {
                    mirror,
                    reason,
                    source: source.into(),
                })
        })
    }

    /// Tries a route. A kind node tries the user's logins first if there are any, and then its own files.
    async fn try_route<O: Operation>(
        &self,
        route: &Route<'_>,
        answers: &mut Answers,
    ) -> Result<O::Output, Error> {
        let Some(node) = self.node else {
            return self
                .try_source::<O>(self.users_attempts(route).await?, answers)
                .await;
        };
        let mut advice = String::new();
        let mut earlier = None;
        if route.is_users {
            let tries = self.users_attempts(route).await?;
            advice.clone_from(&tries.advice);
            if tries.has_users_login {
                match self.try_source::<O>(tries, answers).await {
                    Ok(output) => return Ok(output),
                    Err(error) => earlier = Some((error, answers.is_outage)),
                }
            }
        }
        let mut tries = self.nodes_attempts(route, node).await?;
        tries.advice = advice;
        match (self.try_source::<O>(tries, answers).await, earlier) {
            (Err(error), Some((first, was_outage))) => {
                answers.is_outage &= was_outage;
                let says_more = relevance(&error) > relevance(&first);
                Err(if says_more { error } else { first })
            }
            (result, _) => result,
        }
    }

    /// Pulls from a mirror, or from the registry itself.
    async fn try_source<O: Operation>(
        &self,
        mut tries: SourceAttempts<'_>,
        answers: &mut Answers,
    ) -> Result<O::Output, Error> {
        let credentials = tries.credentials.iter();
        let offered = credentials.map(|(one, reader)| (tries.source.fingerprint(one), reader.clone()));
        let offered = Vec::from_iter(offered);
        let mut result = self.try_endpoints::<O>(&mut tries).await;
        answers.add(offered, tries.access, result.as_ref().err());
        if let Err(Error::Denied { reason, .. }) = &mut result {
            reason.push_str(&tries.advice);
        }
        result
    }

    /// Tries each endpoint of a source. If all fail, the error is the most relevant one.
    async fn try_endpoints<O: Operation>(&self, tries: &mut SourceAttempts<'_>) -> Result<O::Output, Error> {
        let mut failure: Option<Error> = None;
        for endpoint in tries.endpoints.clone() {
            match self.try_endpoint::<O>(&endpoint, tries).await {
                Ok(output) => return Ok(output),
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
        Err(failure.unwrap_or_else(|| self.bad_address(anyhow::anyhow!("it has no endpoint"))))
    }

    /// Tries each set of credentials until one is accepted. If none is, the error is that of the first.
    async fn try_endpoint<O: Operation>(
        &self,
        endpoint: &Endpoint,
        tries: &mut SourceAttempts<'_>,
    ) -> Result<O::Output, Error> {
        let access = &mut tries.access;
        let listeners = tries.listeners.clone();
        let http = Http::new(endpoint, tries.tls.clone(), tries.names.clone(), listeners).await;
        let mut http = http.map_err(|error| self.pull_error("set up TLS", error))?;
        http.headers.clone_from(&tries.headers);
        let mut first = None;
        for (credentials, reader) in &tries.credentials {
            let session = Session {
                http: &http,
                root: &endpoint.root,
                repository: tries.repository,
                upstream: tries.upstream,
                credentials,
                authorizations: Default::default(),
            };
            let puller = Puller {
                pull: self,
                session,
                reader: reader.as_ref(),
            };
            let error = match O::run(&puller).await {
                Ok((output, digests)) => {
                    let needed = if puller.is_open().await {
                        &Credentials::Anonymous
                    } else {
                        credentials
                    };
                    access.granted = Some(tries.source.fingerprint(needed));
                    access.digests = digests;
                    return Ok(output);
                }
                Err(error) => error,
            };
            let fingerprint = tries.source.fingerprint(credentials);
            match &error {
                Error::Denied { .. } => access.denied.push(fingerprint),
                // Some registries hide a private repository behind 404.
                Error::NotFound { .. } => access.not_found.push(fingerprint),
                // Token services also refuse a login with 400.
                _ if status(&error) == Some(StatusCode::BAD_REQUEST) => {}
                _ => return Err(error),
            }
            first = first.or(Some(error));
        }
        Err(first.unwrap_or_else(|| self.pull_error("log in", anyhow::anyhow!("no credentials to try"))))
    }

    fn bad_address(&self, error: impl Into<anyhow::Error>) -> Error {
        self.pull_error("read the registry's address", error)
    }

    fn pull_error(&self, operation: &str, source: impl Into<anyhow::Error>) -> Error {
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

/// Orders the failures of a registry's endpoints. All but one only mean that the scheme or the path was
/// wrong.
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
    reader: Option<&'a Reader>,
}

impl LayerSource for Puller<'_> {
    fn name(&self) -> String {
        let root = self.session.root;
        let credentials = self.session.credentials;
        // The image's repository also names the upstream of a mirror. A registry may limit the rate of each
        // user.
        let repository = crate::repository(self.pull.reference);
        format!("{root} {repository} {credentials:?}")
    }

    async fn layer(&self, blob: &Descriptor, diff_id: &str) -> Result<(), Error> {
        let Pull { store, progress, .. } = *self.pull;
        let key = store.cache_key(&self.session.source(), diff_id);
        if let Some(key) = key.clone()
            && store.unpack_cached(key, diff_id).await
        {
            progress.advance(blob.size);
            return Ok(());
        }
        let mut share = self.share(&blob.digest, blob.size, Some(diff_id)).await;
        loop {
            let for_peers = share.as_mut().and_then(|share| share.cache.take());
            let (chunks, unpacked) = store.unpacker(diff_id, for_peers, key.clone());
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
    /// Pulls the image. The registry itself always resolves the name, with the pod's credentials. Peers
    /// and the user's cache deliver only the blobs that this digest leads to.
    async fn pull(&self) -> Result<(Image, Vec<String>), Error> {
        let Pull {
            store,
            reference,
            progress,
            ..
        } = *self.pull;
        let name = self.tag_or_digest();
        let digest = self
            .session
            .manifest_digest(name)
            .await
            .map_err(|e| self.failed(FETCH_MANIFEST, e))?;
        let digest = digest.map(|told| self.pull.digest.map_or(told, str::to_owned));
        if digest.is_some()
            && let Some(image) = store.reuse(self.names(digest.as_slice()).await).await?
            && image.is_verified
        {
            return Ok((image, Vec::from_iter(digest)));
        }
        let (manifest, digests) = self.manifest(name, digest).await?;
        let config = self.config(&manifest).await?;
        let names = self.names(&digests).await;
        let diff_ids = config.diff_ids.clone();
        let image = store.assemble(self, &manifest, config, &names, progress).await?;
        store
            .adopt_blobs(crate::repository(reference), &manifest, diff_ids)
            .await;
        Ok((image, digests))
    }

    /// Returns whether the registry has not asked for credentials, and so serves everybody.
    async fn is_open(&self) -> bool {
        self.session.authorizations.lock().await.is_empty()
    }

    /// Returns the names for an image whose manifest the registry has granted.
    async fn names(&self, digests: &[String]) -> Names {
        let mut names = Names::new(std::slice::from_ref(self.pull.reference), digests);
        if !self.is_open().await {
            names.reader = self.reader.cloned();
        }
        names
    }

    fn tag_or_digest(&self) -> &str {
        self.pull.digest.or(self.pull.reference.tag()).unwrap_or("latest")
    }

    async fn share(&self, digest: &str, size: u64, diff_id: Option<&str>) -> Option<Share<'_>> {
        let key = BlobKey::pulled(&crate::repository(self.pull.reference), digest, diff_id);
        Share::join(self.pull.store, key, digest, size).await
    }

    /// Fetches a manifest or config. It may come from the user's cache or from a peer if the registry has
    /// `granted` its digest.
    async fn document(&self, kind: &str, name: &str, granted: Option<&str>) -> Result<Vec<u8>, RequestError> {
        let from_registry = self.session.document(kind, name);
        let Some(digest) = granted else {
            let bytes = from_registry.await?;
            // Peers need the manifest while the registry is down.
            if let Some(share) = self.share(&manifest::sha256(&bytes), 0, None).await {
                share.keep(bytes.clone()).await;
            }
            return Ok(bytes);
        };
        let store = self.pull.store;
        let source = self.session.source();
        let mut share = self.share(digest, 0, None).await;
        let mut found = store.cached_document(&source, digest).await;
        let is_cached = found.is_some();
        if !is_cached && let Some(share) = &mut share {
            found = share.document(digest).await;
        }
        let bytes = match found {
            Some(bytes) => bytes,
            None => from_registry.await?,
        };
        if let Some(share) = share {
            share.keep(bytes.clone()).await;
        }
        if !is_cached {
            store.cache_document(&source, &bytes).await;
        }
        Ok(bytes)
    }

    /// Fetches the manifest for this platform. Also returns the digests that lead to it, outermost first.
    async fn manifest(
        &self,
        tag_or_digest: &str,
        mut granted: Option<String>,
    ) -> Result<(Box<Manifest>, Vec<String>), Error> {
        let mut search = Search::new();
        let mut digests = Vec::new();
        let mut name = tag_or_digest.to_owned();
        let invalid = |error| self.pull.pull_error("read the manifest", error);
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
            .map_err(|e| self.pull.pull_error("read the config", e))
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
            _ => self.pull.pull_error(operation, error),
        }
    }
}

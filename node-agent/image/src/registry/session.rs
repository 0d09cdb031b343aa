//! The requests of one pull to one repository with one set of credentials (distribution-spec, "Pull").
//!
//! `oci-client` is not used: it hides response headers and the errors of token services, and cannot change
//! the API's path or the certificate verifier.

use std::collections::HashMap;

use anyhow::Context;
use bytes::Bytes;
use reqwest::{
    Method, Response, StatusCode, Url,
    header::{ACCEPT, AUTHORIZATION, CONTENT_RANGE, HeaderMap, HeaderValue, RANGE},
};
use tokio::sync::{Mutex, mpsc};

use super::{
    auth,
    http::{Backoff, Http, RequestError, authority, is_transient, may_receive_credentials},
};
use crate::{Credentials, Progress, manifest::Descriptor};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json, */*";

/// Challenges answered per request: the first token, and a new one if that is refused.
const MAX_CHALLENGES: usize = 2;
/// The most `urls` of one layer that are tried.
const MAX_LAYER_URLS: usize = 4;

pub struct Session<'a> {
    pub http: &'a Http,
    pub root: &'a Url,
    pub repository: &'a str,
    /// For a mirror, the registry that it stands in for.
    pub upstream: Option<&'a str>,
    pub credentials: &'a Credentials,
    /// The `Authorization` header for each origin. Tokens are not kept between pulls, and are replaced when
    /// they are refused.
    pub authorizations: Mutex<HashMap<String, HeaderValue>>,
}

impl Session<'_> {
    /// Names the repository by all that its requests are addressed with. The scheme counts, because another
    /// server may answer over plain HTTP, and so do the addresses in a node's `/etc/hosts`.
    pub fn source(&self) -> String {
        let source = serde_json::json!([self.root.as_str(), self.repository, self.upstream]);
        match self
            .http
            .names
            .addresses(self.root.host_str().unwrap_or_default())
        {
            [] => source.to_string(),
            addresses => serde_json::json!([source, addresses]).to_string(),
        }
    }

    /// Asks for the digest of a manifest with HEAD, which Docker Hub does not count as a pull. `None` if the
    /// registry does not tell. That includes refusals, because only the response to GET has their reason.
    pub async fn manifest_digest(&self, tag_or_digest: &str) -> Result<Option<String>, RequestError> {
        let response = self.request(Method::HEAD, "manifests", tag_or_digest, 0).await?;
        if is_transient(response.status()) {
            return Err(RequestError::status(self.http, "the registry", response).await);
        }
        if !response.status().is_success() {
            return Ok(None);
        }
        let digest = response.headers().get("Docker-Content-Digest");
        let digest = digest.and_then(|digest| digest.to_str().ok());
        let digest = digest.or(tag_or_digest.contains(':').then_some(tag_or_digest));
        Ok(digest.map(str::to_owned))
    }

    /// Fetches a manifest or a small blob. `kind` is `manifests` or `blobs`.
    pub async fn document(&self, kind: &str, name: &str) -> Result<Vec<u8>, RequestError> {
        let mut backoff = Backoff::default();
        loop {
            match self.http.read_body(self.get(kind, name, 0).await?).await {
                Err(RequestError::Transport(_)) if backoff.wait(None).await => {}
                result => return result,
            }
        }
    }

    /// Sends a blob from `offset` on to `chunks`, resuming when the connection breaks, for as long as each
    /// few tries bring more bytes. Returns early if the receiver is dropped.
    pub async fn download(
        &self,
        blob: &Descriptor,
        offset: u64,
        chunks: mpsc::Sender<Bytes>,
        progress: &Progress,
    ) -> Result<(), RequestError> {
        let mut received = offset;
        let mut backoff = Backoff::default();
        loop {
            let mut response = self.get_layer(blob, received).await?;
            // A server may ignore `Range` and start again.
            let mut position = range_start(&response)
                .filter(|start| *start <= received)
                .context("the registry sent a wrong range")?;
            let error = loop {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "a blob is streamed, and its size is checked"
                )]
                let mut chunk = match response.chunk().await {
                    Ok(Some(chunk)) => chunk,
                    Ok(None) if received >= blob.size => return Ok(()),
                    Ok(None) => {
                        let host = authority(response.url());
                        break RequestError::Transport(format!(
                            "{host} sent {received} of {} bytes",
                            blob.size
                        ));
                    }
                    Err(_) if received == blob.size && received > 0 => return Ok(()),
                    Err(error) => {
                        let error = self.http.client.transport_error(error, response.url());
                        break RequestError::new(error, response.url());
                    }
                };
                let known = (received - position).min(chunk.len() as u64);
                position += chunk.len() as u64;
                let new = chunk.split_off(known as usize);
                if !new.is_empty() {
                    received = position;
                    backoff = Backoff::default();
                    progress.advance(new.len() as u64);
                    if chunks.send(new).await.is_err() {
                        return Ok(());
                    }
                }
            };
            if !backoff.wait(None).await {
                return Err(error);
            }
            tracing::debug!(%error, blob.digest, received, "resuming a download");
        }
    }

    /// Requests a layer from the registry, or from its `urls` if the registry does not have it.
    async fn get_layer(&self, blob: &Descriptor, offset: u64) -> Result<Response, RequestError> {
        let mut result = self.get("blobs", &blob.digest, offset).await;
        if !matches!(
            result,
            Err(RequestError::Status {
                status: StatusCode::NOT_FOUND,
                ..
            })
        ) {
            return result;
        }
        let urls = blob.urls.iter().filter_map(|url| Url::parse(url).ok());
        let urls = urls.filter(|url| matches!(url.scheme(), "http" | "https"));
        for url in urls.take(MAX_LAYER_URLS) {
            result = self.get_foreign(url, offset).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Requests a URL that a manifest names. The server gets no credentials. The image's author may have
    /// chosen a server that only the node reaches, so an error does not quote the response.
    async fn get_foreign(&self, url: Url, offset: u64) -> Result<Response, RequestError> {
        let server = authority(&url);
        let http = self.http.foreign(&url).await?;
        let request = http.client.request(Method::GET, url);
        let response = http.send(request.headers(range_from(offset)?)).await?;
        let status = response.status();
        if !status.is_success() {
            let error = anyhow::anyhow!("the layer's urls lead to {server}, which returned {status}");
            return Err(error.into());
        }
        Ok(response)
    }

    async fn get(&self, kind: &str, name: &str, offset: u64) -> Result<Response, RequestError> {
        let response = self.request(Method::GET, kind, name, offset).await?;
        if !response.status().is_success() {
            return Err(RequestError::status(self.http, "the registry", response).await);
        }
        Ok(response)
    }

    /// Sends a request and answers its challenges. Returns the last response, of any status.
    async fn request(
        &self,
        method: Method,
        kind: &str,
        name: &str,
        offset: u64,
    ) -> Result<Response, RequestError> {
        let mut url = self.root.clone();
        url.set_path(&format!("{}{}/{kind}/{name}", self.root.path(), self.repository));
        if let Some(upstream) = self.upstream {
            url.query_pairs_mut().append_pair("ns", upstream);
        }
        let mut headers = range_from(offset)?;
        if kind == "manifests" {
            headers.insert(ACCEPT, HeaderValue::from_static(MANIFEST_TYPES));
        }
        let mut challenges = 0;
        loop {
            let origin = url.origin().ascii_serialization();
            let sent = self.authorizations.lock().await.get(&origin).cloned();
            let mut request = self.http.client.request(method.clone(), url.clone());
            request = request.headers(headers.clone());
            if let Some(value) = &sent {
                request = request.header(AUTHORIZATION, value);
            }
            let response = self.http.send(request).await?;
            if response.status() != StatusCode::UNAUTHORIZED || challenges == MAX_CHALLENGES {
                return Ok(response);
            }
            challenges += 1;
            // A redirect to another origin drops the header, so the challenger is asked directly.
            url = response.url().clone();
            if !self.authorize(&response, sent.as_ref()).await? {
                return Ok(response);
            }
        }
    }

    /// Obtains an authorization other than `sent` for the server that refused. Returns false if there is
    /// none.
    async fn authorize(&self, refusal: &Response, sent: Option<&HeaderValue>) -> Result<bool, RequestError> {
        let url = refusal.url();
        let origin = url.origin().ascii_serialization();
        let mut authorizations = self.authorizations.lock().await;
        // Another layer's request may have renewed it meanwhile.
        if authorizations
            .get(&origin)
            .is_some_and(|current| Some(current) != sent)
        {
            return Ok(true);
        }
        // Servers that the registry redirects to never get its credentials.
        let credentials = if may_receive_credentials(self.root, url) {
            self.credentials
        } else {
            &Credentials::Anonymous
        };
        let prefix = self
            .root
            .path()
            .rsplit_once("/v2/")
            .map_or("", |(_, prefix)| prefix);
        let repository = format!("{prefix}{}", self.repository);
        let answer = auth::answer(self.http, refusal, credentials, &repository).await?;
        let Some(answer) = answer.filter(|answer| Some(answer) != sent) else {
            return Ok(false);
        };
        authorizations.insert(origin, answer);
        Ok(true)
    }
}

/// Returns the headers that ask for a blob from `offset` on.
fn range_from(offset: u64) -> Result<HeaderMap, RequestError> {
    let mut headers = HeaderMap::new();
    if offset > 0 {
        let range = format!("bytes={offset}-").try_into().context("write a range")?;
        headers.insert(RANGE, range);
    }
    Ok(headers)
}

/// The offset of a response's first byte in the blob.
fn range_start(response: &Response) -> Option<u64> {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return Some(0);
    }
    let range = response.headers().get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split('-').next()?.parse().ok()
}

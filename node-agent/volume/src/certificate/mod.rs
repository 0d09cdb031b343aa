//! The `podCertificate` source of a projected volume.
//!
//! Nothing runs in the background. A source advances when its files are collected: at each attempt to set the
//! volume up, and at each refresh. Like the kubelet, a restarted agent asks again. Meanwhile it serves the
//! files that are in the volume.
//!
//! ```text
//! Idle ──no certificate, or refresh due──► Asking ──denied or failed──► Refused
//!   ▲──────────────issued────────────────────┘
//! ```

mod key;
mod request;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{certificates::v1::PodCertificateRequestStatus, core::v1::PodCertificateProjection};
use parking_lot::Mutex;
use pem::{EncodeConfig, LineEnding, Pem};
use skiff_pod_spec::{dirs::SCRATCH, path, pod};
use skiff_support::chain;
use skiff_tasks::offload::on_path;

use self::key::Key;
pub(crate) use self::{key::KeyError, request::Requester};
use crate::{atomic, error::Error};

/// The time after `beginRefreshAt` from which a refresh is reported as overdue.
const OVERDUE: SignedDuration = SignedDuration::from_mins(10);
/// The limit of sources in a pod. Each costs the node a key, and the API server a read at every attempt.
/// Kubernetes has no limit.
const MAX_SOURCES_PER_POD: usize = 16;
const FIRST_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// The certificates of a node's pods.
#[derive(Default)]
pub(crate) struct Certificates {
    /// The sources by pod UID. The inner lock limits each pod to one request or key at a time.
    pods: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Sources>>>>,
}

/// The sources of a pod, by volume name and index in that volume.
type Sources = HashMap<(String, usize), Source>;

#[derive(Default)]
struct Source {
    issued: Option<Credential>,
    state: State,
    /// The latest failure. It stays until a request is read, so that requests which keep vanishing back off
    /// too.
    failure: Option<Failure>,
}

/// The latest failed attempt of a source.
struct Failure {
    at: Timestamp,
    delay: Duration,
    message: String,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// A certificate is being requested. The key outlasts failed and deleted requests, because it may be
    /// expensive.
    Asking {
        key: Key,
        request: Option<String>,
    },
    Refused(Refusal),
}

/// A signer's final answer without a certificate.
#[derive(Clone, Debug, thiserror::Error)]
#[error("PodCertificateRequest was permanently {}: reason={reason:?} message={message:?}", .outcome.to_lowercase())]
pub struct Refusal {
    outcome: String,
    reason: String,
    message: String,
}

/// A key and its certificate chain, in PEM.
struct Credential {
    /// The path and content of each file.
    files: Vec<(String, String)>,
    refresh_at: Timestamp,
    expires_at: Timestamp,
}

impl Certificates {
    /// Advances a source, and returns the paths and contents of its files.
    ///
    /// # Errors
    /// Fails only until the first certificate is issued, because a failed refresh must not hold back the
    /// volume's other files.
    pub async fn files(
        &self,
        requester: &Requester<'_>,
        volume: &str,
        index: usize,
        now: Timestamp,
    ) -> Result<Vec<(String, String)>, Error> {
        let uid = pod::uid(requester.pod).to_owned();
        let sources = Arc::clone(self.pods.lock().entry(uid).or_default());
        let mut sources = sources.lock().await;
        let id = (volume.to_owned(), index);
        if !sources.contains_key(&id) {
            if sources.len() >= MAX_SOURCES_PER_POD {
                return Err(Error::TooManyCertificates(MAX_SOURCES_PER_POD));
            }
            let issued = Credential::restore(requester, volume, now).await;
            sources.entry(id.clone()).or_default().issued = issued;
        }
        let source = sources.entry(id).or_default();
        let failure = source.advance_with_backoff(requester, now).await.err();
        let Some(issued) = &source.issued else {
            return Err(failure.unwrap_or(Error::NotIssued));
        };
        let cause = failure
            .map(|error| format!(": {}", chain(&error)))
            .unwrap_or_default();
        if now > issued.expires_at {
            (requester.warn)("CertificateExpired", format!("PodCertificate expired{cause}"));
        } else if now.duration_since(issued.refresh_at) > OVERDUE {
            (requester.warn)(
                "CertificateOverdueForRefresh",
                format!("PodCertificate refresh overdue{cause}"),
            );
        }
        Ok(issued.files.clone())
    }

    /// Drops the keys of a pod that is gone.
    pub fn forget(&self, pod_uid: &str) {
        self.pods.lock().remove(pod_uid);
    }
}

impl Source {
    async fn advance_with_backoff(&mut self, requester: &Requester<'_>, now: Timestamp) -> Result<(), Error> {
        if let Some(last) = &self.failure
            && now.duration_since(last.at).unsigned_abs() < last.delay
        {
            return Err(Error::CertificateBackoff(last.message.clone()));
        }
        let result = self.advance(requester, now).await;
        if let Err(error) = &result {
            let doubled = |last: &Failure| skiff_support::backoff::doubled(last.delay, MAX_BACKOFF);
            self.failure = Some(Failure {
                at: now,
                delay: self.failure.as_ref().map_or(FIRST_BACKOFF, doubled),
                message: chain(error),
            });
        }
        result
    }

    async fn advance(&mut self, requester: &Requester<'_>, now: Timestamp) -> Result<(), Error> {
        let is_due = self.issued.as_ref().is_none_or(|issued| issued.refresh_at <= now);
        if is_due && matches!(self.state, State::Idle) {
            let key = Key::generate(&requester.source.key_type).await?;
            self.state = State::Asking { key, request: None };
        }
        let (key, request) = match &mut self.state {
            State::Idle => return Ok(()),
            State::Asking { key, request } => (key, request),
            State::Refused(refusal) => return Err(refusal.clone().into()),
        };
        let found = match request {
            Some(name) => requester.read(name).await?,
            None => None,
        };
        // The key is compared, because another request may have taken the name.
        let Some(found) = found.filter(|found| found.spec.stub_pkc_s10_request.0 == key.stub_request) else {
            if request.take().is_some() {
                return Err(Error::RequestDeleted);
            }
            *request = Some(requester.create(key).await?);
            return Ok(());
        };
        self.failure = None;
        let status = found.status.unwrap_or_default();
        // The API server allows one condition: Issued, Denied or Failed.
        match status.conditions.iter().flatten().next() {
            None => Ok(()),
            Some(condition) if condition.type_ == "Issued" => {
                self.issued = Some(Credential::new(requester.source, key, status));
                self.state = State::Idle;
                Ok(())
            }
            Some(condition) => {
                let refusal = Refusal {
                    outcome: condition.type_.clone(),
                    reason: condition.reason.clone(),
                    message: condition.message.clone(),
                };
                (requester.warn)(&refusal.outcome, refusal.to_string());
                self.state = State::Refused(refusal.clone());
                Err(refusal.into())
            }
        }
    }
}

/// Returns the paths of the bundle, the key and the chain.
fn paths(source: &PodCertificateProjection) -> [Option<String>; 3] {
    [
        &source.credential_bundle_path,
        &source.key_path,
        &source.certificate_chain_path,
    ]
    .map(|name| {
        name.as_deref()
            .filter(|name| !name.is_empty())
            .map(path::relative)
    })
}

impl Credential {
    /// Reads the files that an earlier agent wrote, if all are there. Their times are not saved, so a refresh
    /// is due at once. Files that cannot be read count as absent, so a new certificate is requested.
    async fn restore(requester: &Requester<'_>, volume: &str, now: Timestamp) -> Option<Self> {
        let dir = requester.pod_dir.join(SCRATCH).join(volume);
        let names = paths(requester.source);
        let read_all = move || {
            let read = |name: String| atomic::read(&dir, &name).ok().map(|text| (name, text));
            names.into_iter().flatten().map(read).collect::<Option<Vec<_>>>()
        };
        Some(Self {
            files: on_path(requester.pod_dir, read_all).await?,
            refresh_at: now,
            expires_at: Timestamp::MAX,
        })
    }

    /// Keeps the certificates without the text and headers around them. The API server has validated the
    /// status.
    fn new(source: &PodCertificateProjection, key: &Key, status: PodCertificateRequestStatus) -> Self {
        let blocks = status
            .certificate_chain
            .iter()
            .flat_map(pem::parse_many)
            .flatten();
        let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
        let encode = |block: Pem| pem::encode_config(&Pem::new("CERTIFICATE", block.contents()), config);
        let chain: String = blocks.map(encode).collect();
        let texts = [key.pem.clone() + &chain, key.pem.clone(), chain];
        let files = paths(source).into_iter().zip(texts);
        Self {
            files: files.filter_map(|(name, text)| Some((name?, text))).collect(),
            refresh_at: status.begin_refresh_at.map_or(Timestamp::MAX, |time| time.0),
            expires_at: status.not_after.map_or(Timestamp::MAX, |time| time.0),
        }
    }
}

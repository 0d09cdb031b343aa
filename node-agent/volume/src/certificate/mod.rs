//! The `podCertificate` source of a projected volume.
//!
//! Nothing runs in the background. A source advances when its files are collected: at each attempt to set the volume up, and at each
//! refresh. As in the kubelet, keys are not saved, so a restarted agent asks again, and a running pod keeps its files meanwhile.
//!
//! ```text
//! Idle ──no certificate, or refresh due──► Asking ──denied or failed──► Refused
//!   ▲──────────────issued────────────────────┘
//! ```

mod key;
mod request;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::PodCertificateRequestStatus;
use parking_lot::Mutex;
use pem::{EncodeConfig, LineEnding, Pem};
use skiff_error_chain::chain;
use skiff_pod_spec::pod;

use self::key::Key;
pub(crate) use self::{key::KeyError, request::Requester};
use crate::error::Error;

/// The time after `beginRefreshAt` from which a refresh is reported as overdue.
const OVERDUE: SignedDuration = SignedDuration::from_mins(10);

/// The certificates of a node's pods.
#[derive(Default)]
pub(crate) struct Certificates {
    /// By pod UID. The inner lock limits each pod to one request or key at a time.
    pods: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Sources>>>>,
}

/// By volume name and index in that volume.
type Sources = HashMap<(String, usize), Source>;

#[derive(Default)]
struct Source {
    issued: Option<Credential>,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// The key outlasts failed and deleted requests, because it may be expensive.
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
    key: String,
    chain: String,
    refresh_at: Timestamp,
    expires_at: Timestamp,
}

impl Certificates {
    /// Advances a source, and returns the paths and contents of its files.
    ///
    /// # Errors
    /// Only until the first certificate is issued: a failed refresh must not hold back the volume's other files.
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
        let source = sources.entry((volume.to_owned(), index)).or_default();
        let failure = source.advance(requester, now).await.err();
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
        let paths = requester.source;
        let files = [
            (&paths.credential_bundle_path, issued.key.clone() + &issued.chain),
            (&paths.key_path, issued.key.clone()),
            (&paths.certificate_chain_path, issued.chain.clone()),
        ];
        let files = files.map(|(path, text)| (path.clone().unwrap_or_default(), text));
        Ok(files.into_iter().filter(|(path, _)| !path.is_empty()).collect())
    }

    /// Drops the keys of a pod that is gone.
    pub fn forget(&self, pod_uid: &str) {
        self.pods.lock().remove(pod_uid);
    }
}

impl Source {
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
        // Another request may have taken the name.
        let Some(found) = found.filter(|found| found.spec.stub_pkc_s10_request.0 == key.stub_request) else {
            *request = Some(requester.create(key).await?);
            return Ok(());
        };
        let status = found.status.unwrap_or_default();
        // The API server allows one condition: Issued, Denied or Failed.
        match status.conditions.iter().flatten().next() {
            None => Ok(()),
            Some(condition) if condition.type_ == "Issued" => {
                self.issued = Some(Credential::new(key, status));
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

impl Credential {
    /// Keeps the certificates without the text and headers around them. The API server has validated the status.
    fn new(key: &Key, status: PodCertificateRequestStatus) -> Self {
        let blocks = status
            .certificate_chain
            .iter()
            .flat_map(pem::parse_many)
            .flatten();
        let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
        let encode = |block: Pem| pem::encode_config(&Pem::new("CERTIFICATE", block.contents()), config);
        Self {
            key: key.pem.clone(),
            chain: blocks.map(encode).collect(),
            refresh_at: status.begin_refresh_at.map_or(Timestamp::MAX, |time| time.0),
            expires_at: status.not_after.map_or(Timestamp::MAX, |time| time.0),
        }
    }
}

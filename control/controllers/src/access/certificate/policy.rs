//! The subjects, names and usages that each built-in signer accepts (Kubernetes, "Kubernetes signers"), less
//! those of skiff's servers.

use skiff_resources::kinds::certificate_signing_request::{
    CLIENT_SIGNER, NODE_CLIENT_SIGNER, NODE_SERVING_SIGNER, Request, RequestError,
};

use super::Usage;

/// The reason why a request gets no certificate, which is the message of its `Failed` condition.
#[derive(Debug, thiserror::Error)]
pub(super) enum SigningError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("invalid usage for this signer: {0}")]
    InvalidUsage(String),
    #[error("missing required usage for this signer: {0}")]
    MissingUsage(&'static str),
    #[error("subject organization is not system:nodes")]
    NotNodeOrganization,
    #[error("subject common name does not begin with system:node:")]
    NotNodeName,
    #[error("email and URI subjectAltNames are not allowed")]
    HasEmailOrUri,
    #[error("DNS and IP subjectAltNames are not allowed")]
    HasHosts,
    #[error("DNS or IP subjectAltName is required")]
    NoHosts,
    #[error("subjectAltName {0} is reserved for the API servers")]
    ReservedHost(String),
    #[error("subject has more than one common name")]
    SeveralCommonNames,
    #[error("subject common name and organizations must be ASCII or UTF-8 strings")]
    SubjectEncoding,
    #[error("subject {0} is reserved for the API servers")]
    ReservedSubject(String),
    #[error("{0}")]
    Authority(super::IssueError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signer {
    Client,
    NodeClient,
    NodeServing,
}

impl Signer {
    /// Returns the built-in signer with this name, or `None` for a third-party signer.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            CLIENT_SIGNER => Some(Self::Client),
            NODE_CLIENT_SIGNER => Some(Self::NodeClient),
            NODE_SERVING_SIGNER => Some(Self::NodeServing),
            _ => None,
        }
    }

    /// Returns the usages of the certificate, or why there will be none.
    pub(super) fn check(self, request: &Request, usages: &[String]) -> Result<Vec<Usage>, SigningError> {
        check_subject(request)?;
        // Agents recognize each other by the common name alone, so every certificate with such a name is a
        // node's.
        if self != Self::Client || has_node_name(request) {
            self.check_node(request)?;
        }
        let (purpose, purpose_name) = match self {
            Self::NodeServing => (Usage::ServerAuth, "server auth"),
            Self::Client | Self::NodeClient => (Usage::ClientAuth, "client auth"),
        };
        let granted = usages.iter().map(|usage| match usage.as_str() {
            "digital signature" => Ok(Usage::DigitalSignature),
            "key encipherment" => Ok(Usage::KeyEncipherment),
            name if name == purpose_name => Ok(purpose),
            other => Err(SigningError::InvalidUsage(other.into())),
        });
        let granted: Vec<Usage> = granted.collect::<Result<_, _>>()?;
        // A certificate without an extended key usage would be valid for servers and clients alike.
        if !granted.contains(&purpose) {
            return Err(SigningError::MissingUsage(purpose_name));
        }
        if self != Self::Client && !granted.contains(&Usage::DigitalSignature) {
            return Err(SigningError::MissingUsage("digital signature"));
        }
        Ok(granted)
    }

    fn check_node(self, request: &Request) -> Result<(), SigningError> {
        if request.organizations.len() != 1 || !request.is_in("system:nodes") {
            return Err(SigningError::NotNodeOrganization);
        }
        if !has_node_name(request) {
            return Err(SigningError::NotNodeName);
        }
        if !request.emails.is_empty() || !request.uris.is_empty() {
            return Err(SigningError::HasEmailOrUri);
        }
        let has_hosts = !request.dns_names.is_empty() || !request.addresses.is_empty();
        match (self, has_hosts) {
            (Self::NodeClient, true) => return Err(SigningError::HasHosts),
            (Self::NodeServing, false) => return Err(SigningError::NoHosts),
            _ => {}
        }
        match request.dns_names.iter().find(|name| is_api_server(name)) {
            Some(name) => Err(SigningError::ReservedHost(name.clone())),
            None => Ok(()),
        }
    }
}

fn has_node_name(request: &Request) -> bool {
    let mut names = request.common_names.iter().flatten();
    names.any(|name| name.starts_with("system:node:"))
}

fn check_subject(request: &Request) -> Result<(), SigningError> {
    // Programs disagree on which of several counts, so the approver could be shown another user than the
    // server sees.
    if request.common_names.len() > 1 {
        return Err(SigningError::SeveralCommonNames);
    }
    for name in request.common_names.iter().chain(&request.organizations) {
        match name.as_deref() {
            None => return Err(SigningError::SubjectEncoding),
            Some(name) if name.starts_with("skiff:member") => {
                return Err(SigningError::ReservedSubject(name.into()));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Whether servers, joining nodes or pods verify an API server by this DNS name.
fn is_api_server(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let labels: Vec<&str> = name.trim_end_matches('.').split('.').collect();
    matches!(
        labels[..],
        [.., "skiff"]
            | ["kubernetes"]
            | ["kubernetes" | "*", "default"]
            | ["kubernetes" | "*", "default", "svc", ..]
    )
}

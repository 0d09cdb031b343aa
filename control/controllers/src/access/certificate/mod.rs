//! CertificateSigningRequests: `signing` issues certificates for the built-in signers by the rules in
//! `policy`, and `cleaner` deletes old requests.

pub mod cleaner;
pub mod pod_cleaner;
mod policy;
pub mod signing;
#[cfg(test)]
mod tests;

use std::time::Duration;

use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use skiff_resources::kinds::certificate_signing_request::Request;

/// The cluster's CA.
pub trait CertificateAuthority: std::fmt::Debug + Send + Sync {
    /// Returns the certificate chain in PEM. It has the subject, key and alternative names of `request`, and
    /// is never a CA's.
    ///
    /// # Errors
    /// The reason, for the `Failed` condition. The request is not tried again.
    fn issue(&self, request: &Request, usages: &[Usage], lifetime: Duration) -> Result<String, IssueError>;
}

/// The reason why the CA issued no certificate.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The CA cannot sign a key of this type.
    #[error("unsupported public key: use RSA, Ed25519, or ECDSA on P-256 or P-384")]
    UnsupportedKey,
    /// Encoding or signing failed.
    #[error("cannot create the certificate: {0}")]
    Create(Box<dyn std::error::Error + Send + Sync>),
}

/// The values of `spec.usages` that a built-in signer may grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// `digital signature`.
    DigitalSignature,
    /// `key encipherment`.
    KeyEncipherment,
    /// `client auth`.
    ClientAuth,
    /// `server auth`.
    ServerAuth,
}

fn condition<'a>(
    csr: &'a CertificateSigningRequest,
    kind: &str,
) -> Option<&'a CertificateSigningRequestCondition> {
    let conditions = csr.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == kind)
}

/// The issued chain, in PEM.
fn issued(csr: &CertificateSigningRequest) -> Option<&[u8]> {
    let certificate = csr.status.as_ref()?.certificate.as_ref()?;
    Some(&certificate.0[..]).filter(|pem| !pem.is_empty())
}

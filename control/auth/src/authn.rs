//! Client certificates: CN is the user, O the groups (Kubernetes, "X509 client certificates").

use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use crate::User;

/// The attribute of a subject that holds the user's UID. Source: `X509UID` in `k8s.io/apimachinery`.
const UID_ATTRIBUTE: &str = "1.3.6.1.4.1.57683.2";

/// The user of a verified client certificate (DER of the leaf).
///
/// # Errors
/// When it does not parse, has no common name, or has an invalid UID.
pub fn from_certificate(der: &[u8]) -> Result<User, CertificateError> {
    let (_, certificate) =
        X509Certificate::from_der(der).map_err(|e| CertificateError(format!("does not parse: {e}")))?;
    let subject = certificate.subject();
    let name = subject
        .iter_common_name()
        .find_map(|cn| cn.as_str().ok())
        .filter(|cn| !cn.is_empty())
        .ok_or_else(|| CertificateError("has no common name".into()))?
        .to_owned();
    // An organization that is not text is no group. The check of a CertificateSigningRequest reads it the
    // same way.
    let mut groups: Vec<String> = subject
        .iter_organization()
        .filter_map(|o| o.as_str().ok())
        .map(str::to_owned)
        .collect();
    groups.push("system:authenticated".into());
    let credential = format!("X509SHA256={}", hex::encode(Sha256::digest(der)));
    Ok(User {
        name,
        uid: uid(subject)?,
        groups,
        extra: [(
            "authentication.kubernetes.io/credential-id".into(),
            vec![credential],
        )]
        .into(),
    })
}

/// Returns the UID in a subject, which is empty if there is none.
fn uid(subject: &X509Name<'_>) -> Result<String, CertificateError> {
    let attributes = subject.iter_attributes();
    let mut uids = attributes.filter(|attribute| attribute.attr_type().to_id_string() == UID_ATTRIBUTE);
    let Some(first) = uids.next() else {
        return Ok(String::new());
    };
    match first.as_str() {
        Ok(uid) if !uid.is_empty() && uids.next().is_none() => Ok(uid.to_owned()),
        _ => Err(CertificateError(
            "has an empty or unreadable UID, or several".into(),
        )),
    }
}

/// Hex SHA-256 of a certificate's public key (DER of its SubjectPublicKeyInfo): it stays when the certificate
/// is renewed with the same key. `None` when the certificate does not parse.
pub fn key_hash(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(hex::encode(Sha256::digest(certificate.public_key().raw)))
}

/// Returns the last second since the epoch in which a certificate is valid; `None` if it does not parse.
pub fn not_after(der: &[u8]) -> Option<i64> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

/// Returns the start of a certificate's (DER) validity, in seconds since the epoch.
pub fn not_before(der: &[u8]) -> Option<i64> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(certificate.validity().not_before.timestamp())
}

/// Returns a certificate's authority key identifier in hex; `None` if it has none.
pub fn issuer_key(der: &[u8]) -> Option<String> {
    use x509_parser::extensions::ParsedExtension;
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let mut extensions = certificate.iter_extensions();
    let id = extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    })?;
    Some(hex::encode(id.0))
}

/// Seconds from the start to the end of a certificate that skiff issues to its agent, in every release.
pub const NODE_VALIDITY: i64 = 91 * DAY;
/// Seconds by which an agent's certificate starts before it is issued.
const NODE_BACKDATE: i64 = DAY;
const DAY: i64 = 24 * 3600;
/// The organizational unit that marks [`Origin::Local`].
pub const LOCAL_UNIT: &str = "skiff:local";

/// How a node got its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Issued by a join or a renewal, or in any way by a release up to 0.2.0.
    Joined,
    /// Signed with the CA's key in the node's own data directory, without asking a server.
    Local,
    /// Issued through a CertificateSigningRequest, or by an administrator.
    External,
}

/// The facts of a node's certificate that decide whether its key holds the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCertificate {
    /// The node's name.
    pub name: String,
    /// How the certificate was issued.
    pub origin: Origin,
    /// When the certificate was issued, in seconds since the epoch. Meaningless for [`Origin::External`].
    pub issued: i64,
}

impl NodeCertificate {
    /// Reads the verified certificate (DER) of `user`; `None` unless that is a node.
    pub fn parse(user: &User, der: &[u8]) -> Option<Self> {
        let name = user.node()?.to_owned();
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let validity = certificate.validity();
        let start = validity.not_before.timestamp();
        // Earlier releases did not mark an agent's certificate, so it is recognized by its validity and by
        // its lack of basic constraints, which the signers of CertificateSigningRequests always add.
        let is_for_agent = validity.not_after.timestamp() - start == NODE_VALIDITY
            && matches!(certificate.basic_constraints(), Ok(None));
        let mut units = certificate.subject().iter_organizational_unit();
        let origin = if !is_for_agent {
            Origin::External
        } else if units.any(|unit| unit.as_str().is_ok_and(|unit| unit == LOCAL_UNIT)) {
            Origin::Local
        } else {
            Origin::Joined
        };
        Some(Self {
            name,
            origin,
            issued: start + NODE_BACKDATE,
        })
    }
}

/// A certificate without a usable user name.
#[derive(Debug, thiserror::Error)]
#[error("client certificate {0}")]
pub struct CertificateError(pub String);

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(common_name: Option<&str>, organizations: &[&str]) -> Vec<u8> {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(cn) = common_name {
            params.distinguished_name.push(rcgen::DnType::CommonName, cn);
        }
        for o in organizations {
            params
                .distinguished_name
                .push(rcgen::DnType::OrganizationName, *o);
        }
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn common_name_is_the_user_and_organizations_are_the_groups() {
        let user = from_certificate(&certificate(Some("jane"), &["system:masters"])).unwrap();
        assert_eq!(user.name, "jane");
        assert_eq!(user.groups, ["system:masters", "system:authenticated"]);
    }

    #[test]
    fn the_subject_may_hold_a_uid() {
        let uid_of = |uid: &str| {
            let attribute = rcgen::DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57683, 2]);
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(attribute, uid);
            let certificate = params
                .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
            from_certificate(certificate.der()).ok().map(|user| user.uid)
        };
        assert_eq!(uid_of("7").as_deref(), Some("7"));
        assert_eq!(uid_of(""), None);
    }

    #[test]
    fn a_certificate_without_a_common_name_is_refused() {
        assert!(from_certificate(&certificate(None, &["system:masters"])).is_err());
        assert!(from_certificate(b"not a certificate").is_err());
    }
}

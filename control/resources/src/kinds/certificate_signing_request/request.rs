//! The PKCS #10 request in `spec.request`.

use std::net::IpAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use x509_parser::{
    error::X509Error,
    extensions::{GeneralName, ParsedExtension},
    prelude::{FromDer as _, X509CertificationRequest},
    x509::AttributeTypeAndValue,
};

use crate::value::text;

/// The parts of a request that go into a certificate. Other requested extensions are ignored, as in
/// Kubernetes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The subject, in DER.
    pub subject: Vec<u8>,
    /// The SubjectPublicKeyInfo, in DER.
    pub public_key: Vec<u8>,
    /// The common names of the subject. `None` stands for one that is neither ASCII nor UTF-8.
    pub common_names: Vec<Option<String>>,
    /// The organizations of the subject, likewise.
    pub organizations: Vec<Option<String>>,
    /// Subject alternative names that are DNS names.
    pub dns_names: Vec<String>,
    /// Subject alternative names that are IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Subject alternative names that are email addresses.
    pub emails: Vec<String>,
    /// Subject alternative names that are URIs.
    pub uris: Vec<String>,
}

/// Why a request is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request is not PEM, or PEM of something else.
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    NotPem,
    /// The DER does not parse.
    #[error("the PEM block does not contain a PKCS #10 certificate request")]
    Malformed,
    /// The signature is wrong, or the key too weak to check it.
    #[error("the signature does not match the public key, or it is an RSA key of fewer than 2048 bits")]
    Signature,
    /// The signature cannot be checked.
    #[error(
        "unsupported key or signature algorithm: use RSA, Ed25519, or ECDSA on P-256 or P-384 with SHA-256 or SHA-384"
    )]
    Algorithm,
}

impl Request {
    /// Parses `spec.request` of an object.
    ///
    /// # Errors
    /// As [`Request::parse`].
    pub fn from_object(object: &Value) -> Result<Self, RequestError> {
        // Text that is not base64 becomes empty, and is refused as not PEM.
        Self::parse(&STANDARD.decode(text(object, "spec.request")).unwrap_or_default())
    }

    /// Parses the first PEM block and checks its signature.
    ///
    /// # Errors
    /// Any [`RequestError`]; none is worth a retry.
    pub fn parse(pem: &[u8]) -> Result<Self, RequestError> {
        let block = pem::parse(pem)
            .ok()
            .filter(|block| block.tag() == "CERTIFICATE REQUEST");
        let block = block.ok_or(RequestError::NotPem)?;
        let Ok(([], parsed)) = X509CertificationRequest::from_der(block.contents()) else {
            return Err(RequestError::Malformed);
        };
        parsed.verify_signature().map_err(|error| match error {
            X509Error::SignatureUnsupportedAlgorithm => RequestError::Algorithm,
            _ => RequestError::Signature,
        })?;
        let info = &parsed.certification_request_info;
        let string = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
        let mut request = Self {
            subject: info.subject.as_raw().to_vec(),
            public_key: info.subject_pki.raw.to_vec(),
            common_names: info.subject.iter_common_name().map(string).collect(),
            organizations: info.subject.iter_organization().map(string).collect(),
            ..Self::default()
        };
        for extension in parsed.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(names) = extension {
                names
                    .general_names
                    .iter()
                    .try_for_each(|name| request.add_name(name))?;
            }
        }
        Ok(request)
    }

    /// Whether the subject has this organization, which is a group to the API server.
    pub fn is_in(&self, group: &str) -> bool {
        self.organizations.iter().flatten().any(|name| name == group)
    }

    fn add_name(&mut self, name: &GeneralName<'_>) -> Result<(), RequestError> {
        let (names, name) = match *name {
            GeneralName::DNSName(name) => (&mut self.dns_names, name),
            GeneralName::RFC822Name(name) => (&mut self.emails, name),
            GeneralName::URI(name) => (&mut self.uris, name),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
                self.addresses.push(address.map_err(|_| RequestError::Malformed)?);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if !name.is_ascii() {
            return Err(RequestError::Malformed);
        }
        names.push(name.to_owned());
        Ok(())
    }
}

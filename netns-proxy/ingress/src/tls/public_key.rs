//! Finds the public key of a certificate without judging the rest, which webpki refuses unless it is
//! well-formed X.509 v3.

use rustls::CertificateError;
use x509_parser::asn1_rs::{Any, Class, FromDer as _, Tag};

/// The `SubjectPublicKeyInfo` of a certificate (RFC 5280, section 4.1).
pub(super) struct PublicKey<'a> {
    /// The whole structure, in DER.
    pub der: &'a [u8],
    /// The contents of its `AlgorithmIdentifier`.
    pub algorithm: &'a [u8],
    pub key: &'a [u8],
}

impl<'a> PublicKey<'a> {
    pub fn from_certificate(certificate: &'a [u8]) -> Result<Self, rustls::Error> {
        Self::find(certificate).ok_or(CertificateError::BadEncoding.into())
    }

    fn find(certificate: &'a [u8]) -> Option<Self> {
        let (_, signed) = element(certificate, Tag::Sequence)?;
        let (_, mut fields) = element(signed, Tag::Sequence)?;
        // Version 1 has no field for the version.
        let (after, first) = Any::from_der(fields).ok()?;
        if first.class() == Class::ContextSpecific {
            fields = after;
        }
        // The serial number, the signature algorithm, the issuer, the validity and the subject come before
        // the key.
        for tag in [Tag::Integer].into_iter().chain([Tag::Sequence; 4]) {
            (fields, _) = element(fields, tag)?;
        }
        let (after, info) = element(fields, Tag::Sequence)?;
        let (rest, algorithm) = element(info, Tag::Sequence)?;
        let (_, bits) = element(rest, Tag::BitString)?;
        Some(Self {
            der: &fields[..fields.len() - after.len()],
            algorithm,
            key: bits.strip_prefix(&[0])?,
        })
    }
}

/// Returns what follows the first element of `der`, and the contents of that element.
fn element(der: &[u8], tag: Tag) -> Option<(&[u8], &[u8])> {
    let (rest, element) = Any::from_der(der).ok()?;
    (element.tag() == tag).then_some((rest, element.data))
}

//! Certificates, and the TLS Secrets that hold them.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use jiff::Timestamp;
use serde_json::{Value, json};
use x509_parser::{extensions::GeneralName, pem::parse_x509_pem};

use crate::objects::{annotation, digest, secret_data};

/// Holds the digest of the `tls.crt` that the controller wrote. A plain marker would outlive `kubectl apply`
/// of a user's own certificate.
const DIGEST_ANNOTATION: &str = "skiff.dev/acme-sha256";
const DIRECTORY_ANNOTATION: &str = "skiff.dev/acme-directory";
const CERT_MANAGER_ANNOTATION: &str = "cert-manager.io/certificate-name";

pub type Hosts = BTreeSet<String>;

/// The first certificate of a chain.
pub struct Leaf {
    pub hosts: Hosts,
    pub public_key: Vec<u8>,
    /// The time to renew, after two thirds of the certificate's lifetime.
    pub renew_at: Timestamp,
    pub not_after: Timestamp,
}

impl Leaf {
    pub fn parse(chain: &[u8]) -> Option<Self> {
        let (_, pem) = parse_x509_pem(chain).ok()?;
        let leaf = pem.parse_x509().ok()?;
        let names = &leaf.subject_alternative_name().ok()??.value.general_names;
        let hosts = names.iter().filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
            _ => None,
        });
        let start = leaf.validity().not_before.timestamp();
        let end = leaf.validity().not_after.timestamp();
        Some(Self {
            hosts: hosts.collect(),
            public_key: leaf.public_key().subject_public_key.data.to_vec(),
            renew_at: Timestamp::from_second(end - (end - start) / 3).ok()?,
            not_after: Timestamp::from_second(end).ok()?,
        })
    }

    /// Returns the certificate of a Secret, if it came from this directory.
    pub fn from_secret(secret: &Value, directory: &str) -> Option<Self> {
        if annotation(secret, DIRECTORY_ANNOTATION) != Some(directory) {
            return None;
        }
        Self::parse(&secret_data(secret, "tls.crt"))
    }
}

/// Whether the controller wrote the Secret's present certificate, and so may replace it.
pub fn is_managed(secret: &Value) -> bool {
    annotation(secret, DIGEST_ANNOTATION) == Some(&digest(secret_data(secret, "tls.crt")))
        && annotation(secret, CERT_MANAGER_ANNOTATION).is_none()
}

pub fn empty_secret(namespace: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": {"namespace": namespace, "name": name}})
}

/// Puts a chain and its key, both in PEM, into a Secret.
pub fn fill(secret: &mut Value, directory: &str, chain: &str, key: &str) {
    secret["data"]["tls.crt"] = BASE64_STANDARD.encode(chain).into();
    secret["data"]["tls.key"] = BASE64_STANDARD.encode(key).into();
    secret["metadata"]["annotations"][DIGEST_ANNOTATION] = digest(chain).into();
    secret["metadata"]["annotations"][DIRECTORY_ANNOTATION] = directory.into();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_managed_until_another_writer_takes_it() {
        let mut secret = empty_secret("a", "tls");
        assert!(!is_managed(&secret));
        fill(&mut secret, "https://ca.test", "chain", "key");
        assert!(is_managed(&secret));
        let mut adopted = secret.clone();
        adopted["metadata"]["annotations"][CERT_MANAGER_ANNOTATION] = "tls".into();
        secret["data"]["tls.crt"] = BASE64_STANDARD.encode("another").into();
        assert!(!is_managed(&secret) && !is_managed(&adopted));
    }

    #[test]
    fn a_certificate_serves_for_two_thirds_of_its_life_and_one_directory() {
        let mut params = rcgen::CertificateParams::new(["shop.test".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(2030, 1, 1);
        params.not_after = rcgen::date_time_ymd(2030, 1, 31);
        let chain = params
            .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem();
        let mut secret = empty_secret("a", "tls");
        fill(&mut secret, "https://staging.test", &chain, "key");
        let leaf = Leaf::from_secret(&secret, "https://staging.test").unwrap();
        assert_eq!(leaf.renew_at.to_string(), "2030-01-21T00:00:00Z");
        assert!(Leaf::from_secret(&secret, "https://production.test").is_none());
    }
}

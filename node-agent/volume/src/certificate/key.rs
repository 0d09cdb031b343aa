//! Generates the private key of a pod certificate.

use std::sync::LazyLock;

use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rsa::{PrivateKey, pkcs8::EncodePrivateKey as _};
use skiff_tasks::offload::Lane;

/// An RSA key takes seconds of CPU time that no pod is charged for, so a node generates one at a time.
static RSA_LANE: LazyLock<Lane> = LazyLock::new(Lane::default);

/// A failure to generate a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the keyType {0} is not supported by skiff")]
    Unsupported(String),
    #[error("generate an RSA key")]
    Rsa(#[from] rsa::Error),
    #[error("generate a key and its request")]
    Generate(#[from] rcgen::Error),
}

pub(super) struct Key {
    /// The key in PKCS #8.
    pub pem: String,
    /// An empty PKCS #10 request in DER, which proves possession of the key.
    pub stub_request: Vec<u8>,
}

impl Key {
    pub async fn generate(key_type: &str) -> Result<Self, KeyError> {
        let pair = match key_type {
            "ED25519" => ed25519_pair()?,
            "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?,
            "RSA3072" => RSA_LANE.run(|| rsa_pair(3072)).await?,
            "RSA4096" => RSA_LANE.run(|| rsa_pair(4096)).await?,
            other => return Err(KeyError::Unsupported(other.to_owned())),
        };
        let mut empty = CertificateParams::default();
        empty.distinguished_name = DistinguishedName::new();
        Ok(Self {
            pem: pair.serialize_pem(),
            stub_request: empty.serialize_request(&pair)?.der().to_vec(),
        })
    }
}

/// Generates an Ed25519 key in version 1 of PKCS #8, which is a fixed header and the seed (RFC 8410, section
/// 7). ring generates version 2, which OpenSSL 3.0 cannot read.
fn ed25519_pair() -> Result<KeyPair, rcgen::Error> {
    const HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    KeyPair::try_from([HEADER, &rand::random::<[u8; 32]>()].concat())
}

fn rsa_pair(bits: usize) -> Result<KeyPair, KeyError> {
    let der = PrivateKey::new(&mut rand::rng(), bits)?.to_pkcs8_der();
    Ok(KeyPair::try_from(der.map_err(rsa::Error::from)?.as_bytes())?)
}

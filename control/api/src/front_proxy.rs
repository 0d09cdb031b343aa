//! The front-proxy CA, and the client certificate by which extension API servers recognize this server.
//!
//! Both are derived from the service-account signing key. Ed25519 signatures are deterministic, so every
//! server computes the same certificates, nothing is stored, and rotating the cluster's keys rotates them.
//! The API server itself does not trust this CA.

use std::{fmt, sync::Arc};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject as _};
use sha2::{Digest as _, Sha256};

/// The common name of the client certificate.
pub(crate) const CLIENT_NAME: &str = "front-proxy-client";
const CA_NAME: &str = "front-proxy-ca";
/// An Ed25519 private key in PKCS #8, up to its 32-byte seed (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A client certificate and its PKCS #8 key, in DER.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    pub(crate) certificate: Arc<[u8]>,
    pub(crate) key: Arc<[u8]>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

#[derive(Default)]
pub(crate) struct FrontProxy {
    /// One CA certificate for each service-account key, in PEM.
    pub(crate) authorities: String,
    /// Signed by the first CA.
    pub(crate) identity: Option<Identity>,
}

impl FrontProxy {
    /// Derives the certificates from private keys in PEM.
    pub(crate) fn derive(service_account_keys: &[String]) -> Result<Self, rcgen::Error> {
        let mut derived = Self::default();
        for pem in service_account_keys {
            let secret = PrivateKeyDer::from_pem_slice(pem.as_bytes());
            let secret = secret.map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
            let (mut ca, ca_key) = subject(CA_NAME, &secret)?;
            ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
            derived.authorities.push_str(&ca.self_signed(&ca_key)?.pem());
            if derived.identity.is_some() {
                continue;
            }
            let (mut client, key) = subject(CLIENT_NAME, &secret)?;
            client.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            client.use_authority_key_identifier_extension = true;
            let certificate = client.signed_by(&key, &Issuer::new(ca, ca_key))?;
            derived.identity = Some(Identity {
                certificate: certificate.der().to_vec().into(),
                key: key.serialize_der().into(),
            });
        }
        Ok(derived)
    }
}

/// The parameters and key of the certificate with this common name. The default serial number and validity do
/// not depend on the time.
fn subject(name: &str, secret: &PrivateKeyDer<'_>) -> Result<(CertificateParams, KeyPair), rcgen::Error> {
    let seed = Sha256::new()
        .chain_update(format!("skiff {name}\0"))
        .chain_update(secret.secret_der())
        .finalize();
    let der = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &seed[..]].concat());
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &rcgen::PKCS_ED25519)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok((params, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_with_the_same_keys_agree_and_a_rotation_keeps_the_old_ca() {
        let [old, new] = [(); 2].map(|()| {
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .serialize_pem()
        });
        let [one, other] = [(); 2].map(|()| FrontProxy::derive(std::slice::from_ref(&old)).unwrap());
        assert_eq!(
            (&one.authorities, &one.identity),
            (&other.authorities, &other.identity)
        );
        let rotated = FrontProxy::derive(&[new, old]).unwrap();
        assert_ne!(rotated.identity, one.identity);
        assert!(rotated.authorities.ends_with(&one.authorities));
    }
}

//! Accepts any certificate of a peer, and checks only that the peer holds its key.
//!
//! Without certificate verification, a man-in-the-middle attacker can present any key, so refusing old
//! certificates or small keys adds no security. This module therefore accepts more than the verifiers do:
//! any X.509 version, and RSA from 1024 bits.

use rsa::{Pkcs1v15Sign, Pss, pkcs1::DecodeRsaPublicKey as _, traits::PublicKeyParts as _};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, PeerMisbehaved, ProtocolVersion,
    SignatureScheme as Scheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime, alg_id},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use sha2::{
    Digest, Sha256, Sha384, Sha512,
    digest::{FixedOutputReset, const_oid::AssociatedOid},
};

use skiff_socket::tls::signature_algorithms;

use super::public_key::PublicKey;

/// The sizes of the RSA keys that are too small for ring, and are accepted.
const SMALL_RSA_BITS: std::ops::Range<u32> = 1024..2048;

/// Generates the methods that the two verifiers share.
macro_rules! verify_signatures {
    () => {
        verify_signatures!(verify_tls12_signature, TLSv1_2);
        verify_signatures!(verify_tls13_signature, TLSv1_3);

        fn supported_verify_schemes(&self) -> Vec<Scheme> {
            signature_algorithms().supported_schemes()
        }
    };
    ($method:ident, $version:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let proof = Proof {
                version: ProtocolVersion::$version,
                scheme: signed.scheme,
                message,
                signature: signed.signature(),
            };
            proof.verify(&PublicKey::from_certificate(certificate)?)
        }
    };
}

/// Accepts every server.
#[derive(Debug)]
pub(super) struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// Asks for a certificate of these issuers, and accepts every client.
#[derive(Debug)]
pub(super) struct AnyClient(pub Vec<DistinguishedName>);

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.0
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

/// A peer's signature of the handshake.
#[derive(Clone, Copy)]
struct Proof<'a> {
    version: ProtocolVersion,
    scheme: Scheme,
    message: &'a [u8],
    signature: &'a [u8],
}

/// The padding of an RSA signature.
enum Padding {
    Pkcs1,
    Pss,
}

impl Proof<'_> {
    fn verify(self, key: &PublicKey<'_>) -> Result<HandshakeSignatureValid, rustls::Error> {
        let is_valid = match self.scheme {
            // RFC 8446, section 4.4.3.
            Scheme::RSA_PKCS1_SHA256 | Scheme::RSA_PKCS1_SHA384 | Scheme::RSA_PKCS1_SHA512
                if !self.is_tls12() =>
            {
                return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
            }
            _ if self.passes_shared(key) => true,
            Scheme::RSA_PKCS1_SHA256 => self.passes_small_rsa::<Sha256>(key, Padding::Pkcs1),
            Scheme::RSA_PKCS1_SHA384 => self.passes_small_rsa::<Sha384>(key, Padding::Pkcs1),
            Scheme::RSA_PKCS1_SHA512 => self.passes_small_rsa::<Sha512>(key, Padding::Pkcs1),
            Scheme::RSA_PSS_SHA256 => self.passes_small_rsa::<Sha256>(key, Padding::Pss),
            Scheme::RSA_PSS_SHA384 => self.passes_small_rsa::<Sha384>(key, Padding::Pss),
            Scheme::RSA_PSS_SHA512 => self.passes_small_rsa::<Sha512>(key, Padding::Pss),
            _ => false,
        };
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    /// Whether the version is TLS 1.2, in which an ECDSA scheme names only the hash and not the curve.
    fn is_tls12(self) -> bool {
        self.version == ProtocolVersion::TLSv1_2
    }

    /// Checks the signature with the algorithms that all of skiff's TLS clients use.
    fn passes_shared(self, key: &PublicKey<'_>) -> bool {
        let mapping = signature_algorithms().mapping;
        let Some((_, algorithms)) = mapping.iter().find(|(scheme, _)| *scheme == self.scheme) else {
            return false;
        };
        // The first algorithm of a scheme is the one with the curve that the scheme names.
        let count = if self.is_tls12() { algorithms.len() } else { 1 };
        algorithms.iter().take(count).any(|algorithm| {
            algorithm.public_key_alg_id().as_ref() == key.algorithm
                && algorithm
                    .verify_signature(key.key, self.message, self.signature)
                    .is_ok()
        })
    }

    /// Checks the signature of an RSA key that is too small for ring. `H` is the hash of the scheme.
    fn passes_small_rsa<H>(self, key: &PublicKey<'_>, padding: Padding) -> bool
    where
        H: Digest + FixedOutputReset + AssociatedOid,
    {
        let digest = H::digest(self.message);
        let verified = match padding {
            Padding::Pkcs1 => {
                small_rsa(key).map(|key| key.verify(Pkcs1v15Sign::new::<H>(), &digest, self.signature))
            }
            Padding::Pss => small_rsa(key).map(|key| key.verify(Pss::<H>::new(), &digest, self.signature)),
        };
        verified == Some(Ok(()))
    }
}

fn small_rsa(key: &PublicKey<'_>) -> Option<rsa::PublicKey> {
    if key.algorithm != alg_id::RSA_ENCRYPTION.as_ref() {
        return None;
    }
    let key = rsa::PublicKey::from_pkcs1_der(key.key).ok()?;
    SMALL_RSA_BITS.contains(&key.n().bit_width()).then_some(key)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    /// The certificates of `unverified.pem`, which are self-signed X.509 v1 from `openssl x509 -req`. Each
    /// has its subject, the scheme of its signature, and whether that is acceptable in TLS 1.2 and in TLS
    /// 1.3.
    const CASES: [(&str, Scheme, [bool; 2]); 12] = [
        ("rsa2048", Scheme::RSA_PKCS1_SHA256, [true, false]),
        ("rsa2048-pss", Scheme::RSA_PSS_SHA512, [true, true]),
        ("rsa1024", Scheme::RSA_PKCS1_SHA384, [true, false]),
        ("rsa1024-pss", Scheme::RSA_PSS_SHA256, [true, true]),
        ("rsa1024-sha1", Scheme::RSA_PKCS1_SHA1, [false, false]),
        ("rsa768", Scheme::RSA_PKCS1_SHA256, [false, false]),
        ("p256", Scheme::ECDSA_NISTP256_SHA256, [true, true]),
        ("p256-sha384", Scheme::ECDSA_NISTP384_SHA384, [true, false]),
        ("p256-sha512", Scheme::ECDSA_NISTP521_SHA512, [true, false]),
        ("p384-sha512", Scheme::ECDSA_NISTP521_SHA512, [true, false]),
        ("p521", Scheme::ECDSA_NISTP521_SHA512, [true, true]),
        ("p521-sha256", Scheme::ECDSA_NISTP256_SHA256, [true, false]),
    ];

    fn certificates() -> Vec<CertificateDer<'static>> {
        let all = CertificateDer::pem_slice_iter(include_bytes!("unverified.pem"));
        all.map(Result::unwrap).collect()
    }

    #[test]
    fn a_signature_passes_only_with_its_own_scheme_and_message() {
        let certificates = certificates();
        assert_eq!(certificates.len(), CASES.len());
        for (der, (name, own, expected)) in certificates.iter().zip(CASES) {
            let (_, certificate) = x509_parser::parse_x509_certificate(der).unwrap();
            assert_eq!(certificate.subject().to_string(), format!("CN={name}"));
            let key = PublicKey::from_certificate(der).unwrap();
            assert_eq!(key.der, certificate.public_key().raw);
            let passes = |scheme, message: &[u8]| {
                [ProtocolVersion::TLSv1_2, ProtocolVersion::TLSv1_3].map(|version| {
                    let proof = Proof {
                        version,
                        scheme,
                        message,
                        signature: &certificate.signature_value.data,
                    };
                    proof.verify(&key).is_ok()
                })
            };
            let message = certificate.tbs_certificate.as_ref();
            assert_eq!(passes(own, message), expected, "{name}");
            assert_eq!(passes(own, b"other"), [false; 2], "{name}");
            for other in AnyServer.supported_verify_schemes() {
                assert!(
                    other == own || passes(other, message) == [false; 2],
                    "{name} {other:?}"
                );
            }
        }
    }

    #[test]
    fn a_truncated_certificate_has_no_key() {
        let der = certificates().remove(0);
        assert!((0..der.len()).all(|length| PublicKey::from_certificate(&der[..length]).is_err()));
    }
}

//! Verifies the ECDSA signatures that Go accepts and ring lacks: those on P-521, and those with SHA-512.

use std::sync::LazyLock;

use p256::ecdsa::{Error, signature::hazmat::PrehashVerifier as _};
use rustls::{
    SignatureScheme,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id},
};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use super::ring_provider;

/// The signature algorithms of ring, followed by those of this module.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    use SignatureScheme::{ECDSA_NISTP256_SHA256, ECDSA_NISTP384_SHA384, ECDSA_NISTP521_SHA512};
    // TLS 1.3 tries only the first algorithm of a scheme. In TLS 1.2 a scheme names no curve.
    let added: [(SignatureScheme, &'static dyn SignatureVerificationAlgorithm); 5] = [
        (ECDSA_NISTP521_SHA512, &Ecdsa(Curve::P521, Hash::Sha512)),
        (ECDSA_NISTP521_SHA512, &Ecdsa(Curve::P384, Hash::Sha512)),
        (ECDSA_NISTP521_SHA512, &Ecdsa(Curve::P256, Hash::Sha512)),
        (ECDSA_NISTP384_SHA384, &Ecdsa(Curve::P521, Hash::Sha384)),
        (ECDSA_NISTP256_SHA256, &Ecdsa(Curve::P521, Hash::Sha256)),
    ];
    let base = ring_provider().signature_verification_algorithms;
    let mut all = base.all.to_vec();
    let mut mapping = base.mapping.to_vec();
    for (scheme, algorithm) in added {
        all.push(algorithm);
        match mapping.iter_mut().find(|(known, _)| *known == scheme) {
            Some((_, known)) => *known = [*known, &[algorithm]].concat().leak(),
            None => mapping.push((scheme, vec![algorithm].leak())),
        }
    }
    WebPkiSupportedAlgorithms {
        all: all.leak(),
        mapping: mapping.leak(),
    }
});

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

impl Curve {
    fn verify(&self, key: &[u8], digest: &[u8], signature: &[u8]) -> Result<(), Error> {
        match self {
            Self::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(digest, &p256::ecdsa::Signature::from_der(signature)?),
            Self::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(digest, &p384::ecdsa::Signature::from_der(signature)?),
            // The `p521` crate refuses a digest of under 33 bytes. A leading zero does not change the
            // digest's value.
            Self::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(
                &[&[0], digest].concat(),
                &p521::ecdsa::Signature::from_der(signature)?,
            ),
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let digest = match self.1 {
            Hash::Sha256 => Sha256::digest(message).to_vec(),
            Hash::Sha384 => Sha384::digest(message).to_vec(),
            Hash::Sha512 => Sha512::digest(message).to_vec(),
        };
        self.0.verify(key, &digest, signature).or(Err(InvalidSignature))
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::{CertificateDer, pem::PemObject as _};

    use super::*;

    /// `ecdsa.pem` has one self-signed certificate from `openssl req -x509` for each added algorithm.
    #[test]
    fn each_signature_of_openssl_fits_one_algorithm_and_one_message() {
        for der in CertificateDer::pem_slice_iter(include_bytes!("ecdsa.pem")) {
            let der = der.unwrap();
            let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
            let key = &certificate.public_key().subject_public_key.data;
            for (message, count) in [(certificate.tbs_certificate.as_ref(), 1), (&b"other"[..], 0)] {
                let fitting = ALGORITHMS.all.iter().filter(|algorithm| {
                    algorithm
                        .verify_signature(key, message, &certificate.signature_value.data)
                        .is_ok()
                });
                assert_eq!(fitting.count(), count, "{}", certificate.subject());
            }
        }
    }
}

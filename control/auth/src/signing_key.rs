//! A key that signs service-account tokens.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, DecodingKey, EncodingKey, Header,
    jwk::{Jwk, PublicKeyUse, ThumbprintHash},
};
use rcgen::{PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, PublicKeyData, SignatureAlgorithm};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair},
};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

/// The text is no key that can sign tokens.
#[derive(Debug, thiserror::Error)]
#[error("expected a private key in PEM: RSA with 2048 to 4096 bits, or P-256 in PKCS #8")]
pub struct UnusableKey;

/// A private key, with the public forms of it.
pub struct SigningKey {
    pair: Pair,
    pub(crate) verifying: DecodingKey,
    pub(crate) jwk: Jwk,
    pub(crate) id: String,
}

/// The parsed private key. jsonwebtoken would parse it again for each token, has no precomputed tables for
/// the curve, and does not sign with RSA in constant time.
enum Pair {
    P256(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

impl Pair {
    fn parse(pem: &str) -> Option<(Self, Jwk)> {
        if let Ok(key) = EncodingKey::from_rsa_pem(pem.as_bytes()) {
            let pair = RsaKeyPair::from_der(key.as_bytes()).ok()?;
            let jwk = Jwk::from_encoding_key(&key, Algorithm::RS256).ok()?;
            return Some((Self::Rsa(pair), jwk));
        }
        let key = EncodingKey::from_ec_pem(pem.as_bytes()).ok()?;
        let random = SystemRandom::new();
        let pair =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_bytes(), &random).ok()?;
        let jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).ok()?;
        Some((Self::P256(pair), jwk))
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            Self::P256(pair) => Some(pair.sign(&random, message).ok()?.as_ref().to_vec()),
            Self::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &random, message, &mut signature)
                    .ok()?;
                Some(signature)
            }
        }
    }
}

impl PublicKeyData for Pair {
    fn der_bytes(&self) -> &[u8] {
        match self {
            Self::P256(pair) => pair.public_key().as_ref(),
            Self::Rsa(pair) => pair.public_key().as_ref(),
        }
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self {
            Self::P256(_) => &PKCS_ECDSA_P256_SHA256,
            Self::Rsa(_) => &PKCS_RSA_SHA256,
        }
    }
}

impl SigningKey {
    /// Parses a user's key. It gets the ID that kube-apiserver gives it, because tools such as `azwi jwks`
    /// compute that ID when they publish the key.
    ///
    /// # Errors
    /// When the PEM is no key for RS256 or ES256.
    pub fn parse(pem: &str) -> Result<Self, UnusableKey> {
        let (pair, jwk) = Pair::parse(pem).ok_or(UnusableKey)?;
        let id = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(pair.subject_public_key_info()));
        Self::new(pair, jwk, id)
    }

    /// Parses a key that the cluster has made. Its ID is its thumbprint (RFC 7638).
    pub(crate) fn parse_generated(pem: &str) -> Result<Self, UnusableKey> {
        let (pair, jwk) = Pair::parse(pem).ok_or(UnusableKey)?;
        let id = jwk.thumbprint(ThumbprintHash::SHA256).map_err(|_| UnusableKey)?;
        Self::new(pair, jwk, id)
    }

    fn new(pair: Pair, mut jwk: Jwk, id: String) -> Result<Self, UnusableKey> {
        jwk.common.key_id = Some(id.clone());
        jwk.common.public_key_use = Some(PublicKeyUse::Signature);
        let verifying = DecodingKey::from_jwk(&jwk).map_err(|_| UnusableKey)?;
        Ok(Self {
            pair,
            verifying,
            jwk,
            id,
        })
    }

    /// Whether a certificate, a public key or a private key in DER is of this key. All three contain the
    /// public numbers as they are.
    pub fn is_in(&self, der: &[u8]) -> bool {
        let numbers = match self.pair {
            Pair::P256(_) => self.pair.der_bytes(),
            // A private key has another header before the modulus and the exponent.
            Pair::Rsa(_) => &self.pair.der_bytes()[4..],
        };
        der.windows(numbers.len()).any(|bytes| bytes == numbers)
    }

    pub(crate) fn algorithm(&self) -> Algorithm {
        match self.pair {
            Pair::P256(_) => Algorithm::ES256,
            Pair::Rsa(_) => Algorithm::RS256,
        }
    }

    /// Returns the compact form of a signed token (RFC 7515, section 7.1).
    pub(crate) fn sign(&self, claims: &impl Serialize) -> Option<String> {
        let header = Header {
            kid: Some(self.id.clone()),
            ..Header::new(self.algorithm())
        };
        let parts = [
            serde_json::to_vec(&header).ok()?,
            serde_json::to_vec(claims).ok()?,
        ];
        let message = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = self.pair.sign(message.as_bytes())?;
        Some(format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
    }
}

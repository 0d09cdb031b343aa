//! An issuer's public keys (RFC 7517).

use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use super::{OidcError, UnverifiedToken};

/// The supported signature algorithms. None is symmetric: the keys are public.
pub const ALGORITHMS: [&str; 8] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384",
];

/// The signing keys of a JWKS document, each with its id if it has one.
#[derive(Default)]
pub struct KeySet(Vec<(Option<String>, DecodingKey)>);

impl KeySet {
    /// Reads the RSA and elliptic-curve keys, and skips keys for encryption and those that it cannot use.
    pub fn parse(jwks: &Value) -> Self {
        let read = |jwk: &Value| {
            let text = |field: &str| jwk[field].as_str();
            let key = match (text("use").unwrap_or("sig"), text("kty")?) {
                ("sig", "RSA") => DecodingKey::from_rsa_components(text("n")?, text("e")?),
                ("sig", "EC") => DecodingKey::from_ec_components(text("x")?, text("y")?),
                _ => return None,
            };
            Some((text("kid").map(str::to_owned), key.ok()?))
        };
        let keys = skiff_formats::json::list(jwks, "keys");
        Self(keys.iter().filter_map(read).collect())
    }

    /// Whether no token can be verified.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks the signature with the key that the token names, or with every key if it names none.
    pub(super) fn verify(&self, token: &UnverifiedToken<'_>, algorithm: &str) -> Result<(), OidcError> {
        let algorithm: Algorithm = algorithm.parse().map_err(|_| OidcError::Algorithm)?;
        let wanted = token.header["kid"].as_str().filter(|id| !id.is_empty());
        let mut fault = OidcError::UnknownKey;
        for (_, key) in self
            .0
            .iter()
            .filter(|(id, _)| wanted.is_none() || id.as_deref() == wanted)
        {
            let is_signer = key.family() == algorithm.family()
                && jsonwebtoken::crypto::verify(token.signature, token.signed.as_bytes(), key, algorithm)
                    .unwrap_or(false);
            if is_signer {
                return Ok(());
            }
            if wanted.is_some() {
                fault = OidcError::Signature;
            }
        }
        Err(fault)
    }
}

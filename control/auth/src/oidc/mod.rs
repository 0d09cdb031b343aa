//! OpenID Connect ID tokens, judged as in kube-apiserver (OpenID Connect Core 1.0, section 3.1.3.7). An
//! [`Authenticator`] comes from the `--oidc-*` flags (`flags.rs`) or from an AuthenticationConfiguration
//! (`file.rs`). The API server fetches the issuer's keys.

mod expression;
mod file;
mod flags;
mod keys;
mod mapping;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;

pub use file::{AnonymousAccess, Configuration, FileError};
pub use flags::Rules;
pub use keys::{ALGORITHMS, KeySet};
use mapping::Mapping;

use crate::User;

/// The longest token, in bytes.
const MAX_TOKEN: usize = 64 << 10;
/// How far the issuer's clock may be ahead, in seconds.
const CLOCK_SKEW: f64 = 300.0;

/// The issuer of tokens, and the way to its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Issuer {
    /// The exact value of `iss`.
    pub url: String,
    /// The URL of the discovery document; empty: the well-known path below `url`.
    pub discovery_url: String,
    /// The CAs of the issuer's HTTPS certificate, in PEM; empty: those of this host.
    pub authorities: Vec<u8>,
}

/// Accepts the tokens of one issuer.
#[derive(Debug)]
pub struct Authenticator {
    /// The issuer.
    pub issuer: Issuer,
    /// A token must have one of these audiences.
    audiences: Vec<String>,
    signing_algs: Vec<String>,
    mapping: Mapping,
}

/// Why a token of the issuer is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    /// The algorithm is not in [`ALGORITHMS`], or not in [`Rules::signing_algs`].
    #[error("the token's signature algorithm is not supported, or not among --oidc-signing-algs")]
    Algorithm,
    /// No known key has its id. Fetching the keys again may help.
    #[error("the token is not signed by a key of the issuer")]
    UnknownKey,
    /// The key that it names did not sign it.
    #[error("the token's signature is invalid")]
    Signature,
    /// `exp` has passed.
    #[error("the token has expired")]
    Expired,
    /// A claim is missing or wrong.
    #[error("claim {claim:?} {fault}")]
    Claim {
        /// The name of the claim.
        claim: String,
        /// The rest of the sentence.
        fault: &'static str,
    },
    /// The token's user or one of its groups would be one of the cluster's own.
    #[error("the name {0:?} is reserved for the cluster; give the issuer's users and groups a prefix")]
    ReservedName(String),
    /// A CEL expression has failed, has a result of the wrong type, or is a rule that does not hold.
    #[error("expression '{expression}' failed: {why}")]
    Expression {
        /// The source text of the expression.
        expression: String,
        /// The cause, or the rule's message.
        why: String,
    },
}

/// A token whose signature has not been checked.
///
/// Its claims can take a hundred times the memory of its text, and anyone can send one. It is not `Send`, so
/// that no request can keep it while it waits.
pub struct UnverifiedToken<'a> {
    header: Value,
    claims: Value,
    /// The encoded header and claims.
    signed: &'a str,
    signature: &'a str,
    _not_send: PhantomData<*const ()>,
}

impl<'a> UnverifiedToken<'a> {
    /// Parses a JWT; `None` for any other token.
    pub fn parse(token: &'a [u8]) -> Option<Self> {
        let token = std::str::from_utf8(token)
            .ok()
            .filter(|token| token.len() <= MAX_TOKEN)?;
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let parse = |part| skiff_schema::parse_json(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        Some(Self {
            header: parse(header)?,
            claims: parse(claims)?,
            signed,
            signature,
            _not_send: PhantomData,
        })
    }
}

impl Authenticator {
    /// Whether a token names this issuer.
    pub fn recognizes(&self, token: &UnverifiedToken<'_>) -> bool {
        token.claims["iss"] == *self.issuer.url
    }

    /// Returns the user of a token at `now`, in seconds since the epoch.
    ///
    /// # Errors
    /// Any [`OidcError`]. Only `UnknownKey` depends on how recent `keys` is.
    pub fn verify(&self, token: &UnverifiedToken<'_>, keys: &KeySet, now: i64) -> Result<User, OidcError> {
        // First, so that a token that cannot be valid never causes a request to the issuer.
        self.check_claims(&token.claims, now as f64)?;
        let algorithm = self
            .signing_algs
            .iter()
            .find(|name| token.header["alg"] == **name);
        keys.verify(token, algorithm.ok_or(OidcError::Algorithm)?)?;
        // The rules run after the signature, so that a forged token can neither guess their values nor spend
        // their time.
        self.mapping.user(&token.claims)
    }

    fn check_claims(&self, claims: &Value, now: f64) -> Result<(), OidcError> {
        let audiences = strings(&claims["aud"]).unwrap_or_default();
        if !self
            .audiences
            .iter()
            .any(|wanted| audiences.contains(&wanted.as_str()))
        {
            return Err(wrong("aud", "contains none of the configured audiences"));
        }
        if seconds(&claims["exp"]).ok_or_else(|| wrong("exp", "is missing or not a number"))? <= now {
            return Err(OidcError::Expired);
        }
        if !claims["nbf"].is_null() && seconds(&claims["nbf"]).is_none_or(|start| start > now + CLOCK_SKEW) {
            return Err(wrong("nbf", "is in the future or not a number"));
        }
        Ok(())
    }
}

/// Whether an issuer may have this URL: it is https, and has no user, query or fragment.
pub fn is_issuer_url(url: &str) -> bool {
    let is_https = |uri: http::Uri| {
        uri.scheme_str() == Some("https") && uri.authority().is_some_and(|a| !a.as_str().contains('@'))
    };
    !url.contains(['?', '#']) && url.parse().is_ok_and(is_https)
}

/// Whether PEM text holds a certificate.
pub fn has_certificate(pem: &[u8]) -> bool {
    let mut blocks = x509_parser::pem::Pem::iter_from_buffer(pem).map_while(Result::ok);
    blocks.any(|block| block.parse_x509().is_ok())
}

fn wrong(claim: &str, fault: &'static str) -> OidcError {
    OidcError::Claim {
        claim: claim.to_owned(),
        fault,
    }
}

/// Reads a time, which Kubernetes also accepts as a JSON number in a string.
fn seconds(claim: &Value) -> Option<f64> {
    claim
        .as_f64()
        .or_else(|| serde_json::from_str(claim.as_str()?).ok())
}

/// Reads a claim that is absent, a string or a list of strings. As in Go, a null item is the empty string.
fn strings(claim: &Value) -> Option<Vec<&str>> {
    match claim {
        Value::Null => Some(Vec::new()),
        Value::Array(items) => items
            .iter()
            .map(|item| if item.is_null() { Some("") } else { item.as_str() })
            .collect(),
        one => Some(vec![one.as_str()?]),
    }
}

//! OpenID Connect ID tokens, judged as kube-apiserver's `--oidc-*` flags have it (OpenID Connect Core 1.0, section 3.1.3.7). The API
//! server fetches the issuer's keys.

mod keys;
#[cfg(test)]
mod tests;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;

pub use keys::{ALGORITHMS, KeySet};

use crate::User;

/// The longest token, in bytes.
const MAX_TOKEN: usize = 64 << 10;
/// How far the issuer's clock may be ahead, in seconds.
const CLOCK_SKEW: f64 = 300.0;

/// The accepted tokens, and how their claims map to a user.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// The exact value of `iss`.
    pub issuer_url: String,
    /// Must be among the audiences.
    pub client_id: String,
    /// The claim that is the user name.
    pub username_claim: String,
    /// Precedes the user name. `-`: nothing. Empty: the issuer and `#`, or nothing for the claim `email`.
    pub username_prefix: String,
    /// The claim that lists the groups; empty: none.
    pub groups_claim: String,
    /// Precedes each group.
    pub groups_prefix: String,
    /// Claims that must have these string values.
    pub required_claims: Vec<(String, String)>,
    /// Those of [`ALGORITHMS`] that are accepted.
    pub signing_algs: Vec<String>,
}

/// Why a token of the issuer is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    /// The algorithm is not in [`Rules::signing_algs`].
    #[error("the token's signature algorithm is not among --oidc-signing-algs")]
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
        /// Its name.
        claim: String,
        /// The rest of the sentence.
        fault: &'static str,
    },
}

/// A token whose signature has not been checked.
pub struct Unverified<'a> {
    header: Value,
    claims: Value,
    /// The encoded header and claims.
    signed: &'a str,
    signature: &'a str,
}

impl Rules {
    /// Parses a JWT that names this issuer; `None` for any other token.
    pub fn recognize<'a>(&self, token: &'a [u8]) -> Option<Unverified<'a>> {
        let token = std::str::from_utf8(token)
            .ok()
            .filter(|token| token.len() <= MAX_TOKEN)?;
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let parse = |part| skiff_schema::parse_json(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let (header, claims) = (parse(header)?, parse(claims)?);
        (claims["iss"] == *self.issuer_url).then_some(Unverified {
            header,
            claims,
            signed,
            signature,
        })
    }

    /// Returns the user of a token at `now`, in seconds since the epoch.
    ///
    /// # Errors
    /// Any [`OidcError`]. Only `UnknownKey` depends on how recent `keys` is.
    pub fn verify(&self, token: &Unverified<'_>, keys: &KeySet, now: i64) -> Result<User, OidcError> {
        // First, so that a token that cannot be valid never causes a request to the issuer.
        self.check_claims(&token.claims, now as f64)?;
        let algorithm = self
            .signing_algs
            .iter()
            .find(|name| token.header["alg"] == **name);
        keys.verify(token, algorithm.ok_or(OidcError::Algorithm)?)?;
        self.user(&token.claims)
    }

    fn check_claims(&self, claims: &Value, now: f64) -> Result<(), OidcError> {
        if !strings(&claims["aud"]).is_some_and(|audiences| audiences.contains(&self.client_id.as_str())) {
            return Err(wrong("aud", "does not contain --oidc-client-id"));
        }
        if seconds(&claims["exp"]).ok_or_else(|| wrong("exp", "is missing or not a number"))? <= now {
            return Err(OidcError::Expired);
        }
        if !claims["nbf"].is_null() && seconds(&claims["nbf"]).is_none_or(|start| start > now + CLOCK_SKEW) {
            return Err(wrong("nbf", "is in the future or not a number"));
        }
        Ok(())
    }

    fn user(&self, claims: &Value) -> Result<User, OidcError> {
        // Required claims are checked after the signature, so that a forged token cannot be used to guess their values.
        if let Some((claim, _)) = self
            .required_claims
            .iter()
            .find(|(claim, value)| claims[claim] != **value)
        {
            return Err(wrong(claim, "does not have the value of --oidc-required-claim"));
        }
        let name = claims[&self.username_claim]
            .as_str()
            .filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| wrong(&self.username_claim, "is missing, empty or not a string"))?;
        let is_email = self.username_claim == "email";
        if is_email
            && claims
                .get("email_verified")
                .is_some_and(|verified| *verified != true)
        {
            return Err(wrong("email_verified", "is not true"));
        }
        let name = match self.username_prefix.as_str() {
            "" if !is_email => format!("{}#{name}", self.issuer_url),
            "-" => name.to_owned(),
            prefix => format!("{prefix}{name}"),
        };
        let mut user = User::authenticated(name, &[]);
        if !self.groups_claim.is_empty() {
            let groups = strings(&claims[&self.groups_claim]);
            let groups =
                groups.ok_or_else(|| wrong(&self.groups_claim, "is not a string or a list of strings"))?;
            user.groups.splice(
                ..0,
                groups
                    .iter()
                    .map(|group| format!("{}{group}", self.groups_prefix)),
            );
        }
        if let Some(id) = claims["jti"].as_str() {
            user.extra.insert(
                "authentication.kubernetes.io/credential-id".into(),
                vec![format!("JTI={id}")],
            );
        }
        Ok(user)
    }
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

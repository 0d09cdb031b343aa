//! Service-account tokens: bound, signed with ES256 or RS256, with the claims Kubernetes gives them
//! (KEP-1205, "Bound Service Account Tokens").

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::ArcSwap;
use jsonwebtoken::Validation;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use crate::signing_key::{SigningKey, UnusableKey};
use crate::{User, oidc::is_issuer_url};

/// Longest encoded header of a token; ours have about 100 bytes. The header is parsed before the signature is
/// checked, and `serde_json` recurses without a limit into strings under its reserved keys, so a long one
/// could overflow the stack.
const MAX_HEADER_BYTES: usize = 512;

/// The subject, bindings and lifetime of a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Namespace of the service account.
    pub namespace: String,
    /// Name of the service account.
    pub service_account: String,
    /// Uid of the service account.
    pub service_account_uid: String,
    /// Audiences; empty: the API server's.
    pub audiences: Vec<String>,
    /// Seconds of validity.
    pub expiration_seconds: i64,
    /// Bound pod (name, uid).
    pub pod: Option<(String, String)>,
    /// Bound secret (name, uid).
    pub secret: Option<(String, String)>,
    /// Node of the pod (name, uid).
    pub node: Option<(String, String)>,
}

impl Request {
    fn user_name(&self) -> String {
        format!(
            "system:serviceaccount:{}:{}",
            self.namespace, self.service_account
        )
    }
}

/// A verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The user, with pod and node in `extra`.
    pub user: Arc<User>,
    /// The name that the issuer had when it signed the token.
    pub issuer: String,
    /// The audiences of the token.
    pub audiences: Vec<String>,
    /// The request that the token was issued for. The caller checks that the service account and pod still
    /// exist with these uids.
    pub request: Request,
    /// Seconds since the epoch.
    pub expires_at: i64,
    /// The ID of the signing key.
    pub key_id: String,
    /// The token's ID, its claim `jti`.
    pub id: String,
}

/// Why a token was refused.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// Malformed, or not issued by this cluster.
    #[error("token is not valid: {0}")]
    Invalid(String),
    /// Expired.
    #[error("token has expired")]
    Expired,
}

#[derive(Serialize, Deserialize)]
struct Claims {
    aud: Vec<String>,
    exp: i64,
    iat: i64,
    iss: String,
    jti: String,
    #[serde(rename = "kubernetes.io")]
    kubernetes: BoundClaims,
    nbf: i64,
    sub: String,
}

#[derive(Serialize, Deserialize)]
struct BoundClaims {
    namespace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pod: Option<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<Reference>,
    serviceaccount: Reference,
}

#[derive(Serialize, Deserialize)]
struct Reference {
    name: String,
    uid: String,
}

impl From<(String, String)> for Reference {
    fn from((name, uid): (String, String)) -> Self {
        Self { name, uid }
    }
}

impl From<Reference> for (String, String) {
    fn from(r: Reference) -> Self {
        (r.name, r.uid)
    }
}

/// The settings of the issuer of tokens.
#[derive(Clone, Default)]
pub struct Issuer {
    /// The first name is the `iss` of new tokens, and all are the API server's audiences.
    pub names: Vec<String>,
    /// The address of the keys in the discovery document; `None`: the usual path below the first name.
    pub jwks_uri: Option<String>,
    /// The user's keys, which come before the cluster's.
    pub keys: Vec<Arc<SigningKey>>,
}

impl From<&str> for Issuer {
    fn from(name: &str) -> Self {
        Self {
            names: vec![name.to_owned()],
            ..Self::default()
        }
    }
}

/// Signs and verifies tokens.
pub struct Tokens {
    issuer: Issuer,
    /// The first one signs.
    keys: ArcSwap<Vec<Arc<SigningKey>>>,
}

impl Tokens {
    /// Takes the cluster's private keys in PEM. The first key signs, unless the issuer has keys; tokens of
    /// all of them verify.
    ///
    /// # Errors
    /// When a PEM is no signing key, there is none, or the issuer has no name.
    pub fn new(keys: &[String], issuer: impl Into<Issuer>) -> Result<Self, TokenError> {
        let tokens = Self {
            issuer: issuer.into(),
            keys: ArcSwap::default(),
        };
        if tokens.issuer.names.is_empty() {
            return Err(TokenError::Invalid("there is no issuer".into()));
        }
        tokens.set_keys(keys)?;
        Ok(tokens)
    }

    /// Replaces the cluster's keys.
    ///
    /// # Errors
    /// As [`Tokens::new`]; nothing has changed then.
    pub fn set_keys(&self, keys: &[String]) -> Result<(), TokenError> {
        if keys.is_empty() {
            return Err(TokenError::Invalid("there is no signing key".into()));
        }
        let mut all = self.issuer.keys.clone();
        for pem in keys {
            let key = SigningKey::parse_generated(pem)
                .map_err(|e| TokenError::Invalid(format!("signing key: {e}")))?;
            all.push(Arc::new(key));
        }
        self.keys.store(Arc::new(all));
        Ok(())
    }

    /// Whether the key with this ID, as in [`VerifiedToken`], is accepted.
    pub fn has_key(&self, id: &str) -> bool {
        self.keys.load().iter().any(|key| key.id == id)
    }

    /// Whether the key with this ID, as in [`VerifiedToken`], signs new tokens.
    pub fn signs_with(&self, id: &str) -> bool {
        self.keys.load()[0].id == id
    }

    /// Issues a token at `now` (seconds since the epoch); returns it and its expiry.
    ///
    /// # Errors
    /// When signing fails.
    pub fn issue(&self, request: &Request, now: i64) -> Result<(String, i64), TokenError> {
        self.issue_with_id(request, uuid::Uuid::new_v4().to_string(), now)
    }

    /// Issues the successor of a token under the current key. It has the same ID, bindings and lifetime.
    ///
    /// # Errors
    /// When signing fails.
    pub fn reissue(&self, token: &VerifiedToken, now: i64) -> Result<(String, i64), TokenError> {
        let mut request = token.request.clone();
        // The successor names the present issuer, so it needs the API server's present audiences.
        if request.audiences.contains(&token.issuer) && token.issuer != self.issuer() {
            request.audiences.clear();
        }
        self.issue_with_id(&request, token.id.clone(), now)
    }

    fn issue_with_id(&self, request: &Request, id: String, now: i64) -> Result<(String, i64), TokenError> {
        let expires_at = now + request.expiration_seconds;
        let audiences = if request.audiences.is_empty() {
            self.issuer.names.clone()
        } else {
            request.audiences.clone()
        };
        let claims = Claims {
            aud: audiences,
            exp: expires_at,
            iat: now,
            iss: self.issuer().to_owned(),
            jti: id,
            kubernetes: BoundClaims {
                namespace: request.namespace.clone(),
                node: request.node.clone().map(Into::into),
                pod: request.pod.clone().map(Into::into),
                secret: request.secret.clone().map(Into::into),
                serviceaccount: Reference {
                    name: request.service_account.clone(),
                    uid: request.service_account_uid.clone(),
                },
            },
            nbf: now,
            sub: request.user_name(),
        };
        let token = self.keys.load()[0]
            .sign(&claims)
            .ok_or_else(|| TokenError::Invalid("signing failed".into()))?;
        Ok((token, expires_at))
    }

    /// Verifies signature and times. The caller compares audiences.
    ///
    /// The issuer's name is not compared: the signature shows where a token is from, and pods keep their
    /// tokens when the name changes.
    ///
    /// # Errors
    /// `Expired`, or `Invalid` for anything that was not signed here.
    pub fn verify(&self, token: &str, now: i64) -> Result<VerifiedToken, TokenError> {
        let invalid = |reason: &str| TokenError::Invalid(reason.to_owned());
        if token
            .rsplitn(3, '.')
            .last()
            .is_some_and(|header| header.len() > MAX_HEADER_BYTES)
        {
            return Err(invalid("its header is too long"));
        }
        let header = jsonwebtoken::decode_header(token).map_err(|e| TokenError::Invalid(e.to_string()))?;
        let keys = self.keys.load();
        let key = keys.iter().find(|key| header.kid.as_ref() == Some(&key.id));
        let key = key.ok_or_else(|| invalid("it was signed by an unknown key"))?;
        let mut validation = Validation::new(key.algorithm());
        validation.validate_aud = false;
        // The library reads the system's clock; ours is a parameter.
        validation.validate_exp = false;
        validation.validate_nbf = false;
        let claims = jsonwebtoken::decode::<Claims>(token, &key.verifying, &validation)
            .map_err(|e| TokenError::Invalid(e.to_string()))?
            .claims;
        if now >= claims.exp {
            return Err(TokenError::Expired);
        }
        // One minute of tolerance for clocks of other members.
        if now + 60 < claims.nbf {
            return Err(invalid("not valid yet"));
        }
        let bound = claims.kubernetes;
        let request = Request {
            namespace: bound.namespace,
            service_account: bound.serviceaccount.name,
            service_account_uid: bound.serviceaccount.uid,
            audiences: claims.aud.clone(),
            expiration_seconds: claims.exp - claims.iat,
            pod: bound.pod.map(Into::into),
            secret: bound.secret.map(Into::into),
            node: bound.node.map(Into::into),
        };
        if claims.sub != request.user_name() {
            return Err(invalid("subject and service account differ"));
        }
        let user = Arc::new(user(&request, &claims.jti));
        Ok(VerifiedToken {
            user,
            issuer: claims.iss,
            audiences: claims.aud,
            request,
            expires_at: claims.exp,
            key_id: key.id.clone(),
            id: claims.jti,
        })
    }

    /// `/openid/v1/jwks`.
    pub fn jwks(&self) -> Value {
        let keys = self.keys.load();
        json!({ "keys": keys.iter().map(|key| &key.jwk).collect::<Vec<_>>() })
    }

    /// Whether the keys and the discovery document are served. As in Kubernetes, that needs an https URL as
    /// the issuer.
    pub fn is_discoverable(&self) -> bool {
        is_issuer_url(self.issuer())
    }

    /// `/.well-known/openid-configuration`.
    pub fn discovery(&self) -> Value {
        let usual = || format!("{}/openid/v1/jwks", self.issuer().trim_end_matches('/'));
        let keys = self.keys.load();
        let algorithms = BTreeSet::from_iter(keys.iter().map(|key| format!("{:?}", key.algorithm())));
        json!({
            "issuer": self.issuer(),
            "jwks_uri": self.issuer.jwks_uri.clone().unwrap_or_else(usual),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        })
    }

    /// The `iss` of new tokens.
    pub fn issuer(&self) -> &str {
        &self.issuer.names[0]
    }

    /// The API server's own audiences, which are the names of the issuer.
    pub fn audiences(&self) -> &[String] {
        &self.issuer.names
    }

    /// Returns the audiences with which a token is meant for the API server. The token's own issuer counts,
    /// because that was an audience of the API server when it was signed.
    pub fn api_audiences<'a>(&self, token: &'a VerifiedToken) -> impl Iterator<Item = &'a String> {
        let is_own =
            move |audience: &&String| **audience == token.issuer || self.audiences().contains(audience);
        token.audiences.iter().filter(is_own)
    }
}

fn user(request: &Request, token_id: &str) -> User {
    let mut extra = BTreeMap::new();
    let mut put = |key: &str, value: &str| {
        extra.insert(
            format!("authentication.kubernetes.io/{key}"),
            vec![value.to_owned()],
        );
    };
    put("credential-id", &format!("JTI={token_id}"));
    for (what, bound) in [("pod", &request.pod), ("node", &request.node)] {
        if let Some((name, uid)) = bound {
            put(&format!("{what}-name"), name);
            put(&format!("{what}-uid"), uid);
        }
    }
    User {
        name: request.user_name(),
        uid: request.service_account_uid.clone(),
        groups: vec![
            "system:serviceaccounts".into(),
            format!("system:serviceaccounts:{}", request.namespace),
            "system:authenticated".into(),
        ],
        extra,
    }
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{Algorithm, DecodingKey};

    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn key() -> String {
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem()
    }

    fn tokens() -> Tokens {
        Tokens::new(&[key()], "https://kubernetes.default.svc.cluster.local").unwrap()
    }

    #[test]
    fn tokens_of_a_former_key_verify_until_it_goes() {
        let old = key();
        let new = key();
        let tokens = Tokens::new(std::slice::from_ref(&old), "https://x").unwrap();
        let (first, _) = tokens.issue(&request(), NOW).unwrap();
        tokens.set_keys(&[new.clone(), old]).unwrap();
        let (second, _) = tokens.issue(&request(), NOW).unwrap();
        let verified = tokens.verify(&first, NOW).unwrap();
        assert!(!tokens.signs_with(&verified.key_id));
        assert!(tokens.signs_with(&tokens.verify(&second, NOW).unwrap().key_id));
        assert_eq!(tokens.jwks()["keys"].as_array().unwrap().len(), 2);
        tokens.set_keys(&[new]).unwrap();
        assert!(matches!(tokens.verify(&first, NOW), Err(TokenError::Invalid(_))));
        assert!(!tokens.has_key(&verified.key_id));
        tokens.verify(&second, NOW).unwrap();
        assert!(tokens.set_keys(&[]).is_err());
    }

    #[test]
    fn a_token_for_the_api_server_and_its_successor_outlast_the_issuers_name() {
        let keys = [key()];
        let before = Tokens::new(&keys, "https://a").unwrap();
        let issuer = Issuer {
            names: vec!["b".into(), "https://c".into()],
            ..Issuer::default()
        };
        let after = Tokens::new(&keys, issuer).unwrap();
        let issue = |tokens: &Tokens, audiences: &[&str]| {
            let audiences = audiences.iter().map(ToString::to_string).collect();
            let (token, _) = tokens
                .issue(
                    &Request {
                        audiences,
                        ..request()
                    },
                    NOW,
                )
                .unwrap();
            after.verify(&token, NOW).unwrap()
        };
        let accepted = |token: &VerifiedToken| Vec::from_iter(after.api_audiences(token).cloned());
        let old = issue(&before, &[]);
        assert_eq!(accepted(&old), ["https://a"]);
        let successor = after.verify(&after.reissue(&old, NOW).unwrap().0, NOW).unwrap();
        assert_eq!(successor.issuer, "b");
        assert_eq!(accepted(&successor), ["b", "https://c"]);
        assert_eq!(accepted(&issue(&after, &["https://c"])), ["https://c"]);
        assert!(accepted(&issue(&before, &["vault"])).is_empty());
        assert!(accepted(&issue(&after, &["https://a"])).is_empty());
        assert!(before.is_discoverable() && !after.is_discoverable());
    }

    fn request() -> Request {
        Request {
            namespace: "default".into(),
            service_account: "web".into(),
            service_account_uid: "u1".into(),
            expiration_seconds: 3600,
            pod: Some(("web-1".into(), "u2".into())),
            ..Request::default()
        }
    }

    #[test]
    fn an_issued_token_verifies_until_it_expires() {
        let tokens = tokens();
        let (token, expires_at) = tokens.issue(&request(), NOW).unwrap();
        let verified = tokens.verify(&token, NOW + 3599).unwrap();
        assert_eq!(verified.user.name, "system:serviceaccount:default:web");
        assert_eq!(verified.user.service_account(), Some(("default", "web")));
        assert_eq!(
            verified.audiences,
            ["https://kubernetes.default.svc.cluster.local"]
        );
        assert_eq!(verified.request.pod, request().pod);
        assert_eq!(
            verified.user.extra["authentication.kubernetes.io/pod-name"],
            ["web-1"]
        );
        assert_eq!(expires_at, NOW + 3600);
        assert!(matches!(
            tokens.verify(&token, NOW + 3600),
            Err(TokenError::Expired)
        ));
        assert!(matches!(
            tokens.verify(&token, NOW - 61),
            Err(TokenError::Invalid(_))
        ));
    }

    #[test]
    fn a_token_of_another_key_or_with_a_changed_byte_is_refused() {
        let (token, _) = tokens().issue(&request(), NOW).unwrap();
        assert!(matches!(
            tokens().verify(&token, NOW),
            Err(TokenError::Invalid(_))
        ));
        let ours = tokens();
        let (token, _) = ours.issue(&request(), NOW).unwrap();
        let (head, rest) = token.split_once('.').unwrap();
        let (_, signature) = rest.split_once('.').unwrap();
        let (other, _) = ours
            .issue(
                &Request {
                    service_account: "admin".into(),
                    ..request()
                },
                NOW,
            )
            .unwrap();
        let payload = other.split('.').nth(1).unwrap();
        assert!(
            ours.verify(&format!("{head}.{payload}.{signature}"), NOW)
                .is_err()
        );
        assert!(ours.verify("garbage", NOW).is_err());
    }

    #[test]
    fn a_header_with_nested_documents_is_refused_without_being_parsed() {
        use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
        let mut nested = "0".to_owned();
        for _ in 0..200 {
            let escaped = nested.replace('\\', "\\u005c").replace('"', "\\u0022");
            let open = "[".repeat(120);
            let close = "]".repeat(120);
            nested = format!(r#"{open}{{"$serde_json::private::RawValue":"{escaped}"}}{close}"#);
        }
        let header = BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"ES256","extra":{nested}}}"#));
        let refusal = tokens()
            .verify(&format!("{header}.e30.AA"), NOW)
            .map(drop)
            .unwrap_err();
        assert!(refusal.to_string().contains("too long"), "{refusal}");
    }

    #[test]
    fn the_published_key_verifies_a_token() {
        let tokens = tokens();
        let (token, _) = tokens.issue(&request(), NOW).unwrap();
        let jwks: jsonwebtoken::jwk::JwkSet = serde_json::from_value(tokens.jwks()).unwrap();
        let header = jsonwebtoken::decode_header(&token).unwrap();
        let key = DecodingKey::from_jwk(jwks.find(&header.kid.unwrap()).unwrap()).unwrap();
        let mut validation = Validation::new(Algorithm::ES256);
        validation.validate_exp = false;
        validation.validate_aud = false;
        assert!(jsonwebtoken::decode::<Value>(&token, &key, &validation).is_ok());
    }
}

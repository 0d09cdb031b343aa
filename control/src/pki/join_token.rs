//! Join tokens that expire and can be revoked.
//!
//! Each is a Secret in `kube-system` that holds a verifier instead of the token. The verifier is keyed with
//! the cluster's permanent server token, so the right to write Secrets is not enough to make a token or to
//! extend one, and a key rotation ends them all.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::{ByteString, api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use sha2::{Digest as _, Sha256};

use super::{Pki, is_same, keyring, token};

/// The namespace of the Secrets.
pub const NAMESPACE: &str = "kube-system";
/// The `type` of the Secrets.
pub const SECRET_TYPE: &str = "skiff.dev/join-token";
const NAME_PREFIX: &str = "join-token-";
/// The secret part of a token starts with its ID, and the rest is as long as a permanent token's.
const ID_DIGITS: usize = 8;
const SECRET_DIGITS: usize = ID_DIGITS + 32;

/// The kind of machine that a token admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A node.
    Agent,
    /// A member of the control plane, which receives the cluster's keys.
    Server,
}

impl Role {
    /// Returns `agent` or `server`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Server => "server",
        }
    }

    /// Returns the role with this [name](Self::name).
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Agent, Self::Server]
            .into_iter()
            .find(|role| role.name() == name)
    }

    fn letter(self) -> char {
        match self {
            Self::Agent => 'K',
            Self::Server => 'S',
        }
    }
}

/// The stored part of a token.
#[derive(Clone, Debug)]
pub struct Record {
    /// Names the token in lists. It is not secret.
    pub id: String,
    /// The role of the machines that the token admits.
    pub role: Role,
    /// `None`: never.
    pub expires: Option<Timestamp>,
    /// The administrator's note.
    pub description: String,
    /// The pin of the CA at its creation.
    pin: String,
    verifier: String,
}

impl Record {
    /// Reads a Secret; `None` if it is not a join token.
    pub fn from_secret(secret: &Secret) -> Option<Self> {
        let data = secret.data.as_ref()?;
        let text = |key: &str| String::from_utf8(data.get(key)?.0.clone()).ok();
        let role = text("role")?;
        if secret.type_.as_deref() != Some(SECRET_TYPE) {
            return None;
        }
        let expires = match data.get("expires") {
            // A token whose expiry cannot be read is invalid. It must not count as one that never expires.
            Some(_) => Some(text("expires")?.parse().ok()?),
            None => None,
        };
        Some(Self {
            id: secret
                .metadata
                .name
                .as_ref()?
                .strip_prefix(NAME_PREFIX)?
                .to_owned(),
            role: Role::from_name(&role)?,
            expires,
            description: text("description").unwrap_or_default(),
            pin: text("pin")?,
            verifier: text("verifier")?,
        })
    }

    /// Returns the Secret to store.
    pub fn to_secret(&self) -> Secret {
        let mut data = BTreeMap::from([
            ("role", self.role.name().to_owned()),
            ("description", self.description.clone()),
            ("pin", self.pin.clone()),
            ("verifier", self.verifier.clone()),
        ]);
        data.extend(self.expires.map(|time| ("expires", time.to_string())));
        let entry = |(key, value): (&str, String)| (key.to_owned(), ByteString(value.into_bytes()));
        Secret {
            metadata: ObjectMeta {
                name: Some(secret_name(&self.id)),
                namespace: Some(NAMESPACE.into()),
                ..ObjectMeta::default()
            },
            type_: Some(SECRET_TYPE.into()),
            data: Some(data.into_iter().map(entry).collect()),
            immutable: Some(true),
            ..Secret::default()
        }
    }

    /// Returns whether the token has neither expired nor been ended by a key rotation. `pin` is that of the
    /// cluster's current CA.
    pub fn is_current(&self, pin: &str, now: Timestamp) -> bool {
        self.expires.is_none_or(|expires| now < expires) && self.pin == pin
    }

    /// Returns whether `token` is this record's, and admits a machine of this role now.
    pub fn admits(&self, pki: &Pki, token: &str, role: Role, now: Timestamp) -> bool {
        self.role == role
            && self.is_current(&pki.pins()[0], now)
            && is_same(&self.verifier, &verifier(pki, self, token))
    }
}

/// Makes a token. It is valid once the record's Secret is stored.
pub fn create(pki: &Pki, role: Role, expires: Option<Timestamp>, description: String) -> (String, Record) {
    let mut record = Record {
        id: keyring::new_token()[..ID_DIGITS].to_owned(),
        role,
        expires,
        description,
        pin: pki.pins().swap_remove(0),
        verifier: String::new(),
    };
    let text = token(
        role.letter(),
        &record.pin,
        &(record.id.clone() + &keyring::new_token()),
    );
    record.verifier = verifier(pki, &record, &text);
    (text, record)
}

/// Returns the ID inside a token; `None` for a permanent token or any other text.
pub fn id_of(token: &str) -> Option<&str> {
    let (_, secret) = token.split_once("::")?;
    let is_created = secret.len() == SECRET_DIGITS && secret.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_created.then(|| &secret[..ID_DIGITS])
}

/// Whether the secret of a permanent or an expiring token is truncated.
pub fn is_cut_short(secret: &str) -> bool {
    let is_short = secret.len() < SECRET_DIGITS && secret.len() != SECRET_DIGITS - ID_DIGITS;
    is_short && secret.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the name of the Secret of a token.
pub fn secret_name(id: &str) -> String {
    format!("{NAME_PREFIX}{id}")
}

fn verifier(pki: &Pki, record: &Record, token: &str) -> String {
    let expires = record.expires.map(|time| time.to_string()).unwrap_or_default();
    let claim = Sha256::digest(format!("{}\n{expires}\n{token}", record.role.name()));
    // The input has a fixed length, which rules out length extension.
    hex::encode(Sha256::digest(
        [pki.server_token().as_bytes(), claim.as_slice()].concat(),
    ))
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;

    #[test]
    fn a_token_admits_its_role_until_it_expires_and_cannot_be_forged_or_extended() {
        let dir = tempfile::tempdir().unwrap();
        let [pki, other] = ["a", "b"].map(|name| Pki::open(&dir.path().join(name)).unwrap());
        let now = Timestamp::now();
        let later = now + SignedDuration::from_hours(1);
        let (token, made) = create(&pki, Role::Agent, Some(later), "rack 2".into());
        let secret = made.to_secret();
        assert!(!format!("{secret:?}").contains(&token));
        let record = Record::from_secret(&secret).unwrap();
        assert_eq!(id_of(&token), Some(record.id.as_str()));
        assert_eq!(id_of(&pki.join_token()), None);
        assert!(record.admits(&pki, &token, Role::Agent, now));
        assert!(!record.admits(&pki, &token, Role::Agent, later));
        assert!(!record.admits(&pki, &token, Role::Server, now));
        assert!(!record.admits(&pki, &format!("{token}0"), Role::Agent, now));

        let extended = Record {
            expires: None,
            ..record.clone()
        };
        assert!(!extended.admits(&pki, &token, Role::Agent, later));
        let (foreign, mut forged) = create(&other, Role::Server, None, String::new());
        forged.pin = record.pin.clone();
        assert!(!forged.admits(&pki, &foreign, Role::Server, now));

        pki.adopt(&pki.renewed(std::time::SystemTime::now()).unwrap())
            .unwrap();
        assert!(!record.is_current(&pki.pins()[0], now));
    }
}

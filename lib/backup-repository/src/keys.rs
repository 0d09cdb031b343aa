//! The keys of a repository. Their derivation is a stored format.
//!
//! ```text
//! root key   = scrypt(password, salt = the repository's ID)
//! master key = HMAC-SHA512(root key, "claim NAMESPACE/CLAIM")
//! key file   = the master key, encrypted with the root key
//! ```
//!
//! The root key equals the key that restic derives from the password and the key file's salt, so that one
//! password opens every claim. Source: restic's `doc/design.rst`.

use std::{collections::BTreeMap, io::Read as _};

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes as Cipher, aead::Aead as _};
use base64::prelude::*;
use hmac::{Hmac, KeyInit as _, Mac as _};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256, Sha512};

use crate::{Error, key};

/// The name of the marker: a file in the base that identifies the repository, and so shows that the right
/// storage is there.
pub const MARKER: &str = "skiff-backups.json";
pub(crate) const MARKER_VERSION: u32 = 1;
/// The most bytes of a marker, snapshot or lock.
pub(crate) const MAX_RECORD_BYTES: u64 = 64 << 10;
/// The parameters of scrypt (log2 N, r and p), which make it use 32 MiB.
const COST: (u8, u32, u32) = (15, 8, 3);
const NONCE_BYTES: usize = 16;
const CACHED_KEYS: usize = 64;

/// The content of [`MARKER`].
#[derive(Clone, Serialize, Deserialize)]
pub struct Marker {
    pub(crate) version: u32,
    pub(crate) id: String,
    pub(crate) check: String,
}

/// The key of a whole repository.
pub struct RootKey {
    id: String,
    key: [u8; 64],
}

impl RootKey {
    pub(crate) fn derive(password: &str, id: &str) -> Result<Self, Error> {
        // This caches the derived keys. Its lock also keeps requests from running scrypt in parallel.
        static DERIVED: Mutex<BTreeMap<[u8; 64], [u8; 64]>> = Mutex::new(BTreeMap::new());
        // The ID is the salt, and restic accepts no other length.
        if id.len() != 64 {
            return Err(Error::Invalid {
                key: key::ID,
                expected: "the id in the repository's marker",
            });
        }
        let mut derived = DERIVED.lock();
        if derived.len() > CACHED_KEYS {
            derived.clear();
        }
        let key = *derived.entry(mac(id.as_bytes(), password)).or_insert_with(|| {
            let mut key = [0; 64];
            let cost = scrypt::Params::new(COST.0, COST.1, COST.2).expect("a valid cost");
            scrypt::scrypt(password.as_bytes(), id.as_bytes(), &cost, &mut key).expect("a valid length");
            key
        });
        Ok(Self { id: id.into(), key })
    }

    /// Returns the marker of a repository with this key.
    pub fn marker(&self) -> Marker {
        Marker {
            version: MARKER_VERSION,
            id: self.id.clone(),
            check: hex::encode(&mac(&self.key, "check")[..16]),
        }
    }

    /// Returns the key of `NAMESPACE/CLAIM`.
    pub fn claim_key(&self, claim_dir: &str) -> ClaimKey {
        let master = mac(&self.key, &format!("claim {claim_dir}"));
        let mut key = ClaimKey {
            master: std::array::from_fn(|half| master.as_chunks().0[half]),
            file: String::new(),
        };
        let plain = key.master().to_string();
        // The nonce is derived from the text, so that the file is the same each time and a repeated set-up
        // adds no second one.
        let nonce = &mac(&self.key, &format!("nonce {plain}"))[..NONCE_BYTES];
        let sealed = Cipher::new(&self.key.into())
            .encrypt(nonce.into(), plain.as_bytes())
            .expect("a short text");
        let file = json!({
            "username": "skiff", "kdf": "scrypt", "N": 1 << COST.0, "r": COST.1, "p": COST.2,
            "salt": BASE64_STANDARD.encode(&self.id), "data": BASE64_STANDARD.encode([nonce, &sealed].concat()),
        });
        key.file = file.to_string();
        key
    }
}

fn mac(key: &[u8], text: &str) -> [u8; 64] {
    let mac = Hmac::<Sha512>::new_from_slice(key).expect("any length is valid");
    mac.chain_update(text).finalize().into_bytes().into()
}

/// The key of one claim's restic repository.
#[derive(Clone, Serialize, Deserialize)]
pub struct ClaimKey {
    /// The master key's halves: for encryption, and for authentication.
    master: [[u8; 32]; 2],
    file: String,
}

impl ClaimKey {
    /// Returns the master key as restic writes it.
    pub fn master(&self) -> Value {
        let [encrypt, mac] = &self.master;
        let [encrypt, k, r] = [&encrypt[..], &mac[..16], &mac[16..]].map(|part| BASE64_STANDARD.encode(part));
        json!({"encrypt": encrypt, "mac": {"k": k, "r": r}})
    }

    /// Returns the name and content of the file in `keys/`.
    pub fn file(&self) -> (String, &str) {
        (hex::encode(Sha256::digest(&self.file)), &self.file)
    }

    /// Encrypts a lock or a record of rejections.
    pub(crate) fn seal(&self, record: &impl Serialize) -> Vec<u8> {
        let nonce = rand::random::<[u8; NONCE_BYTES]>();
        let text = json!(record).to_string();
        let sealed =
            Cipher::new(self.master.as_flattened().into()).encrypt(nonce[..].into(), text.as_bytes());
        [&nonce[..], &sealed.expect("a short text")].concat()
    }

    /// Decrypts and parses a snapshot or lock.
    pub(crate) fn open<T: DeserializeOwned>(&self, file: &[u8]) -> Option<T> {
        let (nonce, sealed) = file.split_at_checked(NONCE_BYTES)?;
        match &Cipher::new(self.master.as_flattened().into())
            .decrypt(nonce.into(), sealed)
            .ok()?[..]
        {
            [2, compressed @ ..] => {
                let mut text = Vec::new();
                let mut decoder = zstd::Decoder::new(compressed).ok()?;
                decoder.window_log_max(23).ok()?;
                decoder.take(MAX_RECORD_BYTES).read_to_end(&mut text).ok()?;
                serde_json::from_slice(&text).ok()
            }
            text => serde_json::from_slice(text).ok(),
        }
    }
}

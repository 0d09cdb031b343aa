//! The Secret that defines a repository.

use std::{collections::BTreeMap, fmt, path::PathBuf};

use base64::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::Value;
pub use skiff_protocol::names::backup_repository::{SECRET_NAMESPACE, SECRET_PREFIX};

use crate::{
    Depth, Error, MARKER, Operation, RootKey, Store, is_name,
    s3::{Credentials, Signer, Url, is_loopback},
};

/// The keys of the Secret. They are named after restic's environment variables, where it has one.
#[expect(missing_docs, reason = "docs/reference/volume-backups.md describes them")]
pub mod key {
    pub const LOCATION: &str = "RESTIC_REPOSITORY";
    pub const PASSWORD: &str = "RESTIC_PASSWORD";
    pub const ACCESS_KEY: &str = "AWS_ACCESS_KEY_ID";
    pub const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
    pub const TOKEN: &str = "AWS_SESSION_TOKEN";
    pub const REGION: &str = "AWS_DEFAULT_REGION";
    pub const CA: &str = "SKIFF_CA";
    pub const NAMESPACES: &str = "SKIFF_NAMESPACES";
    pub const ID: &str = "SKIFF_REPOSITORY_ID";
}

/// The base of a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Location {
    /// An absolute path.
    Directory(PathBuf),
    /// A prefix in a bucket.
    S3 {
        /// The bucket's URL, with a final slash.
        bucket: String,
        /// The prefix of all keys, which is empty or ends with a slash.
        prefix: String,
        /// The only CAs to trust, in PEM; the host's if `None`.
        ca: Option<String>,
    },
}

impl Location {
    fn parse(text: &str, ca: Option<String>) -> Option<Self> {
        let Some(rest) = text.strip_prefix("s3:") else {
            let path = PathBuf::from(text.strip_prefix("local:").unwrap_or(text));
            return path.is_absolute().then_some(Self::Directory(path));
        };
        let scheme = if rest.contains("://") { "" } else { "https://" };
        let url = Url::parse(&format!("{scheme}{rest}")).ok()?;
        let is_private = url.scheme() == "https" || url.scheme() == "http" && is_loopback(&url);
        let path = format!("{}/", url.path().trim_matches('/'));
        let is_plain = path
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/-_.".contains(c))
            && !path.contains("//");
        let (name, prefix) = path.split_once('/')?;
        // In `s3://BUCKET/PREFIX`, the bucket would be taken for a host.
        let is_valid = is_private
            && is_plain
            && !name.is_empty()
            && !rest.starts_with('/')
            && !rest.contains(['@', '?', '#']);
        is_valid.then(|| Self::S3 {
            bucket: format!("{}/{name}/", url.origin().ascii_serialization()),
            prefix: prefix.into(),
            ca,
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(out),
            Self::S3 { bucket, prefix, .. } => format!("s3:{bucket}{prefix}").trim_end_matches('/').fmt(out),
        }
    }
}

/// A repository with its secrets.
#[derive(Clone)]
pub struct Definition {
    /// The base of the repository.
    pub location: Location,
    /// The namespaces that may use the repository; all if `None`.
    pub namespaces: Option<Vec<String>>,
    /// The ID in the repository's marker; `None` until it is initialized.
    pub id: Option<String>,
    password: String,
    access_key: String,
    secret_key: String,
    token: Option<String>,
    region: String,
}

impl Definition {
    /// Reads a Secret.
    pub fn from_secret(secret: &Value) -> Result<Self, Error> {
        let text = |value: &Value| String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok();
        let data = secret["data"].as_object().into_iter().flatten();
        let data: Option<_> = data
            .map(|(key, value)| Some((key.as_str(), text(value)?)))
            .collect();
        Self::parse(data.ok_or(Error::Invalid {
            key: "each value",
            expected: "UTF-8",
        })?)
    }

    /// Reads the values of a Secret, without the white space around them, as restic reads a password file.
    pub fn parse(mut data: BTreeMap<&str, String>) -> Result<Self, Error> {
        let mut take = |key| {
            data.remove(key)
                .map(|value| value.trim_start_matches('\u{feff}').trim().to_owned())
        };
        let invalid = |key, expected| Error::Invalid { key, expected };
        let location = take(key::LOCATION).and_then(|text| Location::parse(&text, take(key::CA)));
        let forms = "an absolute path or s3:https://HOST/BUCKET[/PREFIX], in letters, digits and -_. (http is for loopback only)";
        let location = location.ok_or(invalid(key::LOCATION, forms))?;
        let is_s3 = matches!(location, Location::S3 { .. });
        let mut line = |key, is_needed: bool| {
            let text = take(key).unwrap_or_default();
            if (is_needed && text.is_empty()) || text.contains(['\r', '\n', '\0']) {
                return Err(invalid(key, "one line of text"));
            }
            Ok(text)
        };
        let names = |text: String| {
            text.replace(',', " ")
                .split_whitespace()
                .map(String::from)
                .collect()
        };
        let definition = Self {
            location,
            password: line(key::PASSWORD, true)?,
            access_key: line(key::ACCESS_KEY, is_s3)?,
            secret_key: line(key::SECRET_KEY, is_s3)?,
            token: take(key::TOKEN),
            region: take(key::REGION).unwrap_or_else(|| "us-east-1".into()),
            namespaces: take(key::NAMESPACES).map(names),
            id: take(key::ID),
        };
        if !definition.namespaces.iter().flatten().all(|name| is_name(name)) {
            return Err(invalid(key::NAMESPACES, "namespaces, separated by commas"));
        }
        // An unknown key is an error, because a misspelt limit on namespaces must not open the repository to
        // all.
        match data.pop_first() {
            Some((key, _)) => Err(Error::UnknownKey(key.into())),
            None => Ok(definition),
        }
    }

    /// Whether the claims of a namespace may use the repository.
    pub fn admits(&self, namespace: &str) -> bool {
        self.namespaces
            .as_ref()
            .is_none_or(|names| names.iter().any(|name| name == namespace))
    }

    /// Derives the key of the whole repository.
    pub fn root_key(&self) -> Result<RootKey, Error> {
        RootKey::derive(&self.password, self.id.as_ref().ok_or(Error::Uninitialized)?)
    }

    /// Opens the storage with full access.
    pub fn store(&self) -> Result<Store, Error> {
        let definition = self.clone();
        Store::open(
            &self.location,
            Box::new(move |operation, checksum| definition.permit(operation, checksum)),
        )
    }

    /// Checks the location and the password. A definition without an ID takes the marker's, or writes a
    /// marker to an empty location. Returns whether it wrote one.
    pub fn initialize(&mut self) -> Result<bool, Error> {
        let store = self.store()?;
        let is_new = match store.marker() {
            Err(Error::NoMarker(place)) if self.id.is_none() => {
                // An attempt that was killed has left the marker's temporary file, which this one replaces.
                let ignored = ["lost+found".to_owned(), format!("{MARKER}.tmp")];
                if store
                    .list("", Depth::Shallow)?
                    .iter()
                    .any(|(name, _)| !ignored.contains(name))
                {
                    return Err(Error::NotEmpty(place));
                }
                self.id = Some(hex::encode(rand::random::<[u8; 32]>()));
                store.write(
                    MARKER,
                    serde_json::json!(self.root_key()?.marker()).to_string().into(),
                )?;
                true
            }
            found => {
                self.id.get_or_insert(found?.id);
                false
            }
        };
        store.check_marker(&self.root_key()?.marker())?;
        Ok(is_new)
    }

    /// Returns the signed URL of an operation, or an empty string for a directory.
    pub fn permit(&self, operation: &Operation, checksum: Option<&str>) -> Result<String, Error> {
        let Location::S3 { bucket, prefix, .. } = &self.location else {
            return Ok(String::new());
        };
        let credentials = match &self.token {
            Some(token) => Credentials::new_with_token(&self.access_key, &self.secret_key, token),
            None => Credentials::new(&self.access_key, &self.secret_key),
        };
        Signer {
            bucket,
            prefix,
            region: &self.region,
            credentials,
        }
        .sign(operation, checksum)
    }
}

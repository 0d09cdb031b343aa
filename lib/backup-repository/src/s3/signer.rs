//! Signs the URL of one request.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rusty_s3::Method;

use super::{Credentials, Url};
use crate::{Error, Operation};

/// The validity of a signature. It leaves room for a difference between the clocks of the signer and S3.
const SIGNATURE_SECONDS: u64 = 300;
/// The bytes that Signature Version 4 encodes in the key of an object.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');

/// A prefix in a bucket, and the right to use it.
pub struct Signer<'a> {
    /// The bucket's URL, with a final slash.
    pub bucket: &'a str,
    /// The prefix of all keys, which is empty or ends with a slash.
    pub prefix: &'a str,
    /// The region of the bucket.
    pub region: &'a str,
    /// The key that signs.
    pub credentials: Credentials,
}

impl Signer<'_> {
    /// Returns the URL of an operation. With a `checksum`, an upload must send that value as its
    /// `Content-MD5`.
    pub fn sign(&self, operation: &Operation, checksum: Option<&str>) -> Result<String, Error> {
        let prefix = self.prefix;
        let mut query = BTreeMap::new();
        let (method, object) = match operation {
            Operation::Read(path) => (Method::Get, format!("{prefix}{path}")),
            Operation::Write(path) => (Method::Put, format!("{prefix}{path}")),
            Operation::Delete(path) => (Method::Delete, format!("{prefix}{path}")),
            Operation::List { dir, deep, token } => {
                let slash = if dir.is_empty() { "" } else { "/" };
                query.extend([
                    ("list-type", "2".into()),
                    ("prefix", format!("{prefix}{dir}{slash}")),
                ]);
                if !deep {
                    query.insert("delimiter", "/".into());
                }
                query.extend(token.clone().map(|token| ("continuation-token", token)));
                (Method::Get, String::new())
            }
        };
        // The checksum comes from a node, which must not add other lines to the text that is signed.
        let is_base64 = |text: &str| {
            text.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
        };
        if !checksum.is_none_or(is_base64) {
            return Err(Error::Denied(object));
        }
        let url = format!("{}{}", self.bucket, utf8_percent_encode(&object, ENCODED));
        let signed = rusty_s3::signing::sign(
            &jiff::Timestamp::now(),
            method,
            Url::parse(&url).map_err(|_| Error::Denied(object))?,
            self.credentials.key(),
            self.credentials.secret(),
            self.credentials.token(),
            self.region,
            SIGNATURE_SECONDS,
            query.iter().map(|(name, value)| (*name, value.as_str())),
            checksum.map(|checksum| ("content-md5", checksum)).into_iter(),
        );
        Ok(signed.into())
    }
}

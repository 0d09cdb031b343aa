//! The S3 bucket of scheduled backups. Credentials are read only from the configured file.

use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use skiff_backup_repository::{
    Permits,
    s3::{Client, Credentials, Signer, Upload, Url, is_loopback},
};

/// How long a request is retried. The schedule then reports the failure, and starts again with a new backup.
const RETRY_TIME: Duration = Duration::from_secs(120);
const MAX_CREDENTIALS_BYTES: u64 = 64 << 10;

/// A failure to use the bucket. No variant quotes a URL or the credentials file, which may hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum S3Error {
    #[error(
        "--backup-s3-url must be https://HOST/BUCKET[/PREFIX] in plain ASCII, without a user or query; http is for loopback only"
    )]
    Url,
    #[error("read {path:?}")]
    ReadCredentials { path: PathBuf, source: io::Error },
    #[error("other users have access to {0:?}: run `chmod o=` on it")]
    ExposedCredentials(PathBuf),
    #[error("{0:?} must set aws_access_key_id and aws_secret_access_key, once each")]
    InvalidCredentials(PathBuf),
    #[error(transparent)]
    Request(#[from] skiff_backup_repository::Error),
}

/// A prefix in a bucket. Its methods block.
#[derive(Clone)]
pub(super) struct Remote {
    /// The bucket's URL, with a final slash.
    bucket: String,
    /// The prefix of the objects' keys. It is empty or ends with a slash.
    prefix: String,
    region: String,
    credentials_file: PathBuf,
}

impl Remote {
    pub fn new(url: &str, region: &str, credentials_file: PathBuf) -> Result<Self, S3Error> {
        let endpoint = Url::parse(url).map_err(|_| S3Error::Url)?;
        let is_private =
            endpoint.scheme() == "https" || (endpoint.scheme() == "http" && is_loopback(&endpoint));
        let path = format!("{}/", endpoint.path().trim_matches('/'));
        let (name, prefix) = path.split_once('/').unwrap_or_default();
        if !is_private || name.is_empty() || endpoint.as_str().contains(['@', '?', '#', '%']) {
            return Err(S3Error::Url);
        }
        Ok(Self {
            bucket: format!("{}/{name}/", endpoint.origin().ascii_serialization()),
            region: region.to_owned(),
            prefix: prefix.to_owned(),
            credentials_file,
        })
    }

    pub fn url(&self) -> String {
        format!("{}{}", self.bucket, self.prefix)
    }

    /// Reads the credentials file. Each request calls this, so that new credentials need no restart.
    pub fn credentials(&self) -> Result<Credentials, S3Error> {
        read_credentials(&self.credentials_file)
    }

    pub fn put(&self, name: &str, file: File) -> Result<(), S3Error> {
        let (client, permits) = self.connect()?;
        Ok(client.write(&permits, name, &Upload::File(file.into()))?)
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), S3Error> {
        let (client, permits) = self.connect()?;
        Ok(client.delete(&permits, name)?)
    }

    fn connect(&self) -> Result<(Client, Permits), S3Error> {
        let remote = self.clone();
        let credentials = self.credentials()?;
        let mut client = Client::open(&self.bucket, None)?;
        client.retry_for(RETRY_TIME);
        let permits: Permits = Box::new(move |operation, checksum| {
            Signer {
                bucket: &remote.bucket,
                prefix: &remote.prefix,
                region: &remote.region,
                credentials: credentials.clone(),
            }
            .sign(operation, checksum)
        });
        Ok((client, permits))
    }
}

/// Reads a private file in the format of `~/.aws/credentials`.
pub fn read_credentials(path: &Path) -> Result<Credentials, S3Error> {
    let unreadable = |source| S3Error::ReadCredentials {
        path: path.into(),
        source,
    };
    if path.metadata().map_err(unreadable)?.mode() & 0o007 != 0 {
        return Err(S3Error::ExposedCredentials(path.into()));
    }
    let text = skiff_formats::text_file::read(path, MAX_CREDENTIALS_BYTES)
        .map_err(io::Error::other)
        .map_err(unreadable)?;
    let [key, secret, token] =
        ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"].map(|wanted| {
            let settings = text.split(['\r', '\n']).filter_map(|line| line.split_once('='));
            let found = settings.filter(|(name, _)| name.trim().eq_ignore_ascii_case(wanted));
            found
                .map(|(_, value)| ini_value(value))
                .filter(|value| !value.is_empty())
                .collect::<Vec<_>>()
        });
    match (&key[..], &secret[..], &token[..]) {
        ([key], [secret], []) => Ok(Credentials::new(*key, *secret)),
        ([key], [secret], [token]) => Ok(Credentials::new_with_token(*key, *secret, *token)),
        _ => Err(S3Error::InvalidCredentials(path.into())),
    }
}

/// Removes the quotes around a value, and a comment that follows it after white space.
fn ini_value(text: &str) -> &str {
    let text = text.trim();
    let is_comment = |rest: &str| rest.trim_start().starts_with(['#', ';']);
    for quote in ['"', '\''] {
        let quoted = text.strip_prefix(quote).and_then(|rest| rest.split_once(quote));
        if let Some((value, _)) = quoted.filter(|&(_, rest)| rest.is_empty() || is_comment(rest)) {
            return value;
        }
    }
    text.match_indices(char::is_whitespace)
        .find(|&(at, _)| is_comment(&text[at..]))
        .map_or(text, |(at, _)| &text[..at])
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    const PROFILE: &str = "[default]\naws_access_key_id = me\nAWS_SECRET_ACCESS_KEY=hunter2\n";

    #[test]
    fn a_url_names_a_bucket_over_tls_and_holds_no_credentials() {
        let parse = |url: &str| {
            Remote::new(url, "here", PathBuf::new())
                .ok()
                .map(|remote| remote.url())
        };
        for url in [
            "https://s3.test/b",
            "https://s3.test/b/c/d",
            "http://[::1]:9000/b",
        ] {
            assert_eq!(parse(url), Some(format!("{url}/")));
        }
        for url in [
            "s3://b/c",
            "https://s3.test",
            "http://s3.test/b",
            "https://a:b@s3.test/b",
            "https://s3.test/b?c",
        ] {
            assert_eq!(parse(url), None, "{url}");
        }
    }

    #[test]
    fn credentials_must_be_private_and_unambiguous() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let remote = Remote::new("https://s3.test/b", "here", file.path().into()).unwrap();
        fs::write(&file, PROFILE.repeat(2)).unwrap();
        assert!(matches!(
            remote.credentials(),
            Err(S3Error::InvalidCredentials(_))
        ));
        fs::write(&file, PROFILE).unwrap();
        assert_eq!(remote.credentials().unwrap().secret(), "hunter2");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(
            remote.credentials(),
            Err(S3Error::ExposedCredentials(_))
        ));
    }

    #[test]
    fn credentials_are_read_without_quotes_and_comments() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let remote = Remote::new("https://s3.test/b", "here", file.path().into()).unwrap();
        for (written, expected) in [
            ("a#b;c=  # new", Some("a#b;c=")),
            ("\"a #b\" ; new", Some("a #b")),
            ("'a'\raws_session_token =", Some("a")),
            ("'a'b", Some("'a'b")),
            ("", None),
        ] {
            fs::write(&file, PROFILE.replace("hunter2", written)).unwrap();
            let found = remote.credentials().ok();
            assert_eq!(found.as_ref().map(Credentials::secret), expected, "{written}");
        }
    }
}

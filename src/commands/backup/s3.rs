//! Uploads and deletes S3 objects. Credentials come from one file, and from nowhere else.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _},
    net::IpAddr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use reqwest::{Body, Client, RequestBuilder, StatusCode, Url, header::CONTENT_LENGTH, redirect::Policy};
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
const CHUNK_BYTES: u64 = 256 << 10;
const MAX_CREDENTIALS_BYTES: u64 = 64 << 10;

/// No variant quotes a URL or the credentials file, which may hold secrets.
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
    #[error("set up TLS")]
    Tls(#[from] rustls::Error),
    #[error("prepare the request to S3")]
    Prepare(#[from] io::Error),
    #[error("send the request to S3")]
    Send(#[source] reqwest::Error),
    #[error("S3 answered {status} {code}")]
    Refused { status: StatusCode, code: String },
}

/// A prefix in a bucket. Its methods block.
pub(super) struct Remote {
    bucket: Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    credentials_file: PathBuf,
}

impl Remote {
    pub fn new(url: &str, region: &str, credentials_file: PathBuf) -> Result<Self, S3Error> {
        let mut endpoint = Url::parse(url).map_err(|_| S3Error::Url)?;
        // The signature does not cover the body, so an eavesdropper could use it to replace the backup.
        let is_private = endpoint.scheme() == "https" || is_loopback(&endpoint);
        let path = format!("{}/", endpoint.path().trim_matches('/'));
        let (name, prefix) = path.split_once('/').unwrap_or_default();
        if !is_private || name.is_empty() || endpoint.as_str().contains(['@', '?', '#', '%']) {
            return Err(S3Error::Url);
        }
        endpoint.set_path("/");
        let bucket = Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), region.to_owned());
        Ok(Self {
            bucket: bucket.map_err(|_| S3Error::Url)?,
            prefix: prefix.to_owned(),
            credentials_file,
        })
    }

    pub fn url(&self) -> String {
        format!("{}{}", self.bucket.base_url(), self.prefix)
    }

    /// Reads the file. Each request does, so that new credentials need no restart.
    pub fn credentials(&self) -> Result<Credentials, S3Error> {
        read_credentials(&self.credentials_file)
    }

    /// Uploads a whole file in one request, so that an interruption leaves nothing in the bucket.
    pub fn put(&self, name: &str, mut file: File) -> Result<(), S3Error> {
        let (credentials, key) = (self.credentials()?, format!("{}{name}", self.prefix));
        let url = self
            .bucket
            .put_object(Some(&credentials), &key)
            .sign(SIGNATURE_LIFETIME);
        let length = file.metadata()?.len();
        file.rewind()?;
        let chunks = (0..length.div_ceil(CHUNK_BYTES)).map(move |_| -> io::Result<Frame<Bytes>> {
            let mut chunk = Vec::new();
            (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            Ok(Frame::data(chunk.into()))
        });
        let body = Body::wrap(StreamBody::new(futures::stream::iter(chunks)));
        super::block_on(self.send(|client| {
            client
                .put(url)
                .header(CONTENT_LENGTH, length)
                .timeout(UPLOAD_TIMEOUT)
                .body(body)
        }))?
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), S3Error> {
        let (credentials, key) = (self.credentials()?, format!("{}{name}", self.prefix));
        let url = self
            .bucket
            .delete_object(Some(&credentials), &key)
            .sign(SIGNATURE_LIFETIME);
        match super::block_on(self.send(|client| client.delete(url).timeout(REQUEST_TIMEOUT)))? {
            Err(S3Error::Refused {
                status: StatusCode::NOT_FOUND,
                ..
            }) => Ok(()),
            deleted => deleted,
        }
    }

    async fn send(&self, request: impl FnOnce(&Client) -> RequestBuilder) -> Result<(), S3Error> {
        // The URL contains the signature.
        let failed = |error: reqwest::Error| S3Error::Send(error.without_url());
        let mut builder = crate::https::client()?
            .redirect(Policy::none())
            .connect_timeout(REQUEST_TIMEOUT);
        if is_loopback(self.bucket.base_url()) {
            builder = builder.no_proxy();
        }
        let client = builder.build().map_err(failed)?;
        let mut response = request(&client).send().await.map_err(failed)?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        // Only the code: the rest may quote the request.
        let start = response.chunk().await.ok().flatten().unwrap_or_default();
        let start = String::from_utf8_lossy(&start);
        let (_, rest) = start.split_once("<Code>").unwrap_or_default();
        let code = rest
            .chars()
            .take_while(char::is_ascii_alphanumeric)
            .take(64)
            .collect();
        Err(S3Error::Refused { status, code })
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
    let text = crate::text_file::read(path, MAX_CREDENTIALS_BYTES)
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

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::{BufRead as _, BufReader, Write as _},
        net::TcpListener,
        os::unix::fs::PermissionsExt as _,
    };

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

    #[test]
    fn a_redirect_is_a_failure_and_no_error_has_the_signature() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, PROFILE).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/b", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            for answer in [
                "HTTP/1.1 307 x\r\nlocation: /c\r\ncontent-length: 18\r\n\r\n<Code>Moved</Code>",
                "",
            ] {
                let (mut stream, _) = listener.accept().unwrap();
                assert!(
                    BufReader::new(&stream)
                        .lines()
                        .any(|line| line.unwrap().is_empty())
                );
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
        let remote = Remote::new(&url, "here", file.path().into()).unwrap();
        assert!(matches!(remote.delete("a"), Err(S3Error::Refused { code, .. }) if code == "Moved"));
        assert!(!format!("{:?}", remote.delete("a").unwrap_err()).contains("X-Amz"));
        server.join().unwrap();
    }
}

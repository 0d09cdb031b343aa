//! Sends signed requests, and retries those that fail for a transient reason.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::prelude::*;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use md5::{Digest as _, Md5};
use reqwest::{
    Body, Method, RequestBuilder, StatusCode,
    header::{CONTENT_LENGTH, RANGE},
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use skiff_http::outside::{self, Deadline, Options};
use skiff_socket::tls::Authorities;
use skiff_support::Backoff;

use super::xml;
use crate::{Depth, Error, Operation, Permits, key};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request that carries little data.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(480);
const FILE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a request is retried while a user may be waiting for the answer.
const SHORT_RETRY_TIME: Duration = Duration::from_secs(5);
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LONGEST_RETRY: Duration = Duration::from_secs(30);
const MAX_XML_BYTES: u64 = 4 << 20;
const CHUNK_BYTES: u64 = 256 << 10;
/// The codes by which services refuse a signature for another region than the bucket's.
const REGION_CODES: [&str; 4] = [
    "AuthorizationHeaderMalformed",
    "AuthorizationQueryParametersError",
    "InvalidRegion",
    "PermanentRedirect",
];

/// The connections to one bucket. Its methods block, and it must not be used or dropped in an async task.
pub struct Client {
    client: outside::Client,
    runtime: tokio::runtime::Runtime,
    retry_time: Duration,
}

/// The content of an object. It is sent in one request, so that an interruption leaves nothing in the bucket.
pub enum Upload {
    /// Content in memory.
    Bytes(Bytes),
    /// A whole file, which must not change.
    File(Arc<File>),
}

impl Upload {
    /// Returns the length and the value of `Content-MD5`, without which a bucket with Object Lock refuses an
    /// upload.
    fn measure(&self) -> io::Result<(u64, String)> {
        let mut digest = Md5::new();
        let mut length = 0;
        for chunk in self.chunks()? {
            let chunk = chunk?;
            digest.update(&chunk);
            length += chunk.len() as u64;
        }
        Ok((length, BASE64_STANDARD.encode(digest.finalize())))
    }

    fn chunks(&self) -> io::Result<Box<dyn Iterator<Item = io::Result<Bytes>> + Send + Sync>> {
        let file = match self {
            Self::Bytes(bytes) => return Ok(Box::new([Ok(bytes.clone())].into_iter())),
            Self::File(file) => Arc::clone(file),
        };
        let length = file.metadata()?.len();
        Ok(Box::new((0..length).step_by(CHUNK_BYTES as usize).map(
            move |offset| {
                let mut chunk = vec![0; CHUNK_BYTES.min(length - offset) as usize];
                file.read_exact_at(&mut chunk, offset).map(|()| chunk.into())
            },
        )))
    }
}

impl Client {
    /// Creates a client for the bucket at `url`. It trusts the CAs in `ca`, or else the host's.
    pub fn open(url: &str, ca: Option<&str>) -> Result<Self, Error> {
        let authorities = match ca {
            Some(pem) => {
                // An invalid certificate is left out, so it is not trusted.
                Authorities::only(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect())
            }
            None => Authorities::host(),
        };
        if ca.is_some() && authorities.is_empty() {
            return Err(Error::Invalid {
                key: key::CA,
                expected: "certificates in PEM",
            });
        }
        if url.starts_with("https:") {
            authorities.load();
        }
        let tls = authorities.client().with_no_client_auth();
        let options = Options {
            connect_timeout: CONNECT_TIMEOUT,
            deadline: Deadline::Total(REQUEST_TIMEOUT),
            max_redirects: 0,
            is_https_only: false,
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        Ok(Self {
            client: outside::Client::new(tls, options).map_err(Error::Send)?,
            runtime: runtime.map_err(Error::Client)?,
            retry_time: SHORT_RETRY_TIME,
        })
    }

    /// Sets how long each request is retried. Providers throttle for minutes, which a long job should
    /// outlast.
    pub fn retry_for(&mut self, time: Duration) {
        self.retry_time = time;
    }

    /// Reads a range that is not empty. Returns `None` if there is no such object.
    pub fn read(&self, permits: &Permits, path: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let length = range.end - range.start;
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        let timeout = if length < 1 << 20 {
            REQUEST_TIMEOUT
        } else {
            TRANSFER_TIMEOUT
        };
        let request = |url| {
            Ok(self
                .client
                .request(Method::GET, url)
                .header(RANGE, &range)
                .timeout(timeout))
        };
        match self.send(permits, (&Operation::Read(path.into()), None), length, &request) {
            Err(Error::Refused { status, code })
                if status == StatusCode::NOT_FOUND && code == "NoSuchKey" =>
            {
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Creates or replaces an object.
    pub fn write(&self, permits: &Permits, path: &str, upload: &Upload) -> Result<(), Error> {
        let (length, checksum) = upload.measure().map_err(Error::Client)?;
        let timeout = if matches!(upload, Upload::File(_)) {
            FILE_TIMEOUT
        } else {
            TRANSFER_TIMEOUT
        };
        let request = |url| {
            let frames = upload.chunks()?.map(|chunk| chunk.map(Frame::data));
            let request = self
                .client
                .request(Method::PUT, url)
                .header(CONTENT_LENGTH, length)
                .header("content-md5", &checksum);
            Ok(request
                .body(Body::wrap(StreamBody::new(futures::stream::iter(frames))))
                .timeout(timeout))
        };
        self.send(
            permits,
            (&Operation::Write(path.into()), Some(&checksum)),
            MAX_XML_BYTES,
            &request,
        )
        .map(drop)
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, permits: &Permits, path: &str) -> Result<(), Error> {
        let operation = Operation::Delete(path.into());
        match self.send(permits, (&operation, None), MAX_XML_BYTES, &|url| {
            Ok(self.client.request(Method::DELETE, url))
        }) {
            Err(Error::Refused {
                status: StatusCode::NOT_FOUND,
                ..
            }) => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    /// Returns the names and sizes below a prefix.
    pub fn list(&self, permits: &Permits, dir: &str, depth: Depth) -> Result<Vec<(String, u64)>, Error> {
        let mut found = Vec::new();
        let mut token = None;
        // The number of pages is bounded too, because a page may be empty.
        for _ in 0..depth.max_entries() / 100 {
            let operation = Operation::List {
                dir: dir.into(),
                deep: depth == Depth::Deep,
                token,
            };
            let page = self.send(permits, (&operation, None), MAX_XML_BYTES, &|url| {
                Ok(self.client.request(Method::GET, url))
            })?;
            token = xml::parse_page(&page, &mut found).ok_or(Error::InvalidListing)?;
            match token {
                None => return Ok(found),
                Some(_) if found.len() > depth.max_entries() => break,
                Some(_) => {}
            }
        }
        Err(Error::TooLarge(dir.into()))
    }

    fn send(
        &self,
        permits: &Permits,
        (operation, checksum): (&Operation, Option<&str>),
        limit: u64,
        request: &dyn Fn(String) -> io::Result<RequestBuilder>,
    ) -> Result<Bytes, Error> {
        let mut backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY);
        let mut first_failure = None;
        loop {
            // A signature expires, so each attempt gets its own.
            let request = request(permits(operation, checksum)?).map_err(Error::Client)?;
            let error = match self.runtime.block_on(exchange(&self.client, request, limit)) {
                Err(error) if !error.is_permanent() => error,
                result => return result,
            };
            let delay = backoff.next_delay();
            if first_failure.get_or_insert_with(Instant::now).elapsed() + delay >= self.retry_time {
                return Err(error);
            }
            std::thread::sleep(delay);
        }
    }
}

async fn exchange(client: &outside::Client, request: RequestBuilder, limit: u64) -> Result<Bytes, Error> {
    let response = client.send(request).await.map_err(Error::Send)?;
    let status = response.status();
    let url = response.url().clone();
    let limit = if status.is_success() { limit } else { MAX_XML_BYTES };
    let (head, body) = match client.read(response, limit as usize).await {
        Ok(response) => response.into_parts(),
        Err(outside::Error::TooLong { .. }) => return Err(Error::TooLarge("the answer of S3".into())),
        Err(error) => return Err(Error::Send(error)),
    };
    if status.is_success() {
        return Ok(body.into());
    }
    let (code, named) = xml::parse_error(&body);
    let header = head
        .headers
        .get("x-amz-bucket-region")
        .and_then(|value| value.to_str().ok());
    let credential = url.query_pairs().find(|(name, _)| name == "X-Amz-Credential");
    // The value is `KEY/DATE/REGION/s3/aws4_request`.
    let used = credential
        .and_then(|(_, value)| value.rsplit('/').nth(2).map(xml::word))
        .unwrap_or_default();
    let expected = named
        .or(header.map(xml::word))
        .filter(|expected| !expected.is_empty());
    let is_wrong_region = match &expected {
        Some(expected) => *expected != used && matches!(status.as_u16(), 301 | 307 | 400 | 403),
        None => REGION_CODES.contains(&code.as_str()),
    };
    if !is_wrong_region {
        return Err(Error::Refused { status, code });
    }
    let expected = expected.unwrap_or_else(|| "another".into());
    Err(Error::WrongRegion { code, used, expected })
}

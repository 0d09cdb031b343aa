//! A repository in a bucket, reached through signed URLs.

use std::{io, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use reqwest::{Client, RequestBuilder, StatusCode, header::RANGE, redirect::Policy};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};

use super::{Permits, max_entries};
use crate::{Error, Operation, is_loopback, key};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// For a request that carries little data.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(480);
const RETRY_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(4)];
const MAX_XML_BYTES: u64 = 4 << 20;

pub(super) struct Bucket {
    client: Client,
    runtime: tokio::runtime::Runtime,
}

impl Bucket {
    pub fn open(url: &str, ca: Option<&str>) -> Result<Self, Error> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(match ca {
            Some(pem) => CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect(),
            None => rustls_native_certs::load_native_certs().certs,
        });
        if ca.is_some() && roots.is_empty() {
            return Err(Error::Invalid {
                key: key::CA,
                expected: "certificates in PEM",
            });
        }
        let tls =
            rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
                .with_safe_default_protocol_versions()
                .map_err(|error| Error::Client(io::Error::other(error)))?
                .with_root_certificates(roots)
                .with_no_client_auth();
        let mut client = Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(Policy::none());
        if url.parse().is_ok_and(|url| is_loopback(&url)) {
            client = client.no_proxy();
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        Ok(Self {
            client: client
                .connect_timeout(CONNECT_TIMEOUT)
                .timeout(REQUEST_TIMEOUT)
                .build()
                .map_err(Error::Send)?,
            runtime: runtime.map_err(Error::Client)?,
        })
    }

    pub fn read(&self, permits: &Permits, path: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let (length, range) = (
            range.end - range.start,
            format!("bytes={}-{}", range.start, range.end - 1),
        );
        let timeout = if length < 1 << 20 {
            REQUEST_TIMEOUT
        } else {
            TRANSFER_TIMEOUT
        };
        let request = |url| self.client.get(url).header(RANGE, &range).timeout(timeout);
        optional(self.send(permits, &Operation::Read(path.into()), length, &request))
    }

    pub fn write(&self, permits: &Permits, operation: &Operation, bytes: &Bytes) -> Result<(), Error> {
        let request = |url| self.client.put(url).body(bytes.clone()).timeout(TRANSFER_TIMEOUT);
        self.send(permits, operation, MAX_XML_BYTES, &request).map(drop)
    }

    pub fn delete(&self, permits: &Permits, operation: &Operation) -> Result<(), Error> {
        optional(self.send(permits, operation, MAX_XML_BYTES, &|url| self.client.delete(url))).map(drop)
    }

    pub fn list(&self, permits: &Permits, dir: &str, deep: bool) -> Result<Vec<(String, u64)>, Error> {
        let (mut found, mut token) = (Vec::new(), None);
        // A page may be empty.
        for _ in 0..max_entries(deep) / 100 {
            let operation = Operation::List {
                dir: dir.into(),
                deep,
                token,
            };
            let page = self.send(permits, &operation, MAX_XML_BYTES, &|url| self.client.get(url))?;
            token = parse_page(&String::from_utf8_lossy(&page), &mut found).ok_or(Error::InvalidListing)?;
            match token {
                None => return Ok(found),
                Some(_) if found.len() > max_entries(deep) => break,
                Some(_) => {}
            }
        }
        Err(Error::TooLarge(dir.into()))
    }

    fn send(
        &self,
        permits: &Permits,
        operation: &Operation,
        limit: u64,
        request: &dyn Fn(String) -> RequestBuilder,
    ) -> Result<Bytes, Error> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let request = request(permits(operation)?);
            match (self.runtime.block_on(exchange(request, limit)), delays.next()) {
                (Err(error), Some(delay)) if !error.is_permanent() => std::thread::sleep(delay),
                (result, _) => return result,
            }
        }
    }
}

async fn exchange(request: RequestBuilder, limit: u64) -> Result<Bytes, Error> {
    let failed = |error: reqwest::Error| Error::Send(error.without_url());
    let mut response = request.send().await.map_err(failed)?;
    let status = response.status();
    let mut body = Vec::with_capacity(response.content_length().unwrap_or(0).min(limit) as usize);
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() as u64 > limit {
            return Err(Error::TooLarge("the answer of S3".into()));
        }
    }
    if status.is_success() {
        return Ok(body.into());
    }
    // Only the code: the rest may quote the request.
    let body = String::from_utf8_lossy(&body);
    let code = elements(&body, "Code")
        .concat()
        .chars()
        .take_while(char::is_ascii_alphanumeric)
        .take(64)
        .collect();
    Err(Error::Refused { status, code })
}

fn optional(answer: Result<Bytes, Error>) -> Result<Option<Bytes>, Error> {
    match answer {
        Err(Error::Refused {
            status: StatusCode::NOT_FOUND,
            code,
        }) if code == "NoSuchKey" => Ok(None),
        other => other.map(Some),
    }
}

/// Adds the entries of a ListObjectsV2 page, and returns the next token. Pruning trusts the list, so anything unexpected is `None`.
fn parse_page(xml: &str, found: &mut Vec<(String, u64)>) -> Option<Option<String>> {
    let name = |key: &str| key.trim_end_matches('/').rsplit('/').next().map(String::from);
    xml.trim_end().strip_suffix("</ListBucketResult>")?;
    for object in elements(xml, "Contents") {
        let key = elements(object, "Key").pop()?;
        // Consoles create folders as empty objects.
        if !key.ends_with('/') {
            found.push((name(key)?, elements(object, "Size").pop()?.parse().ok()?));
        }
    }
    for prefix in elements(xml, "CommonPrefixes")
        .into_iter()
        .flat_map(|group| elements(group, "Prefix"))
    {
        found.push((name(prefix)?, 0));
    }
    match elements(xml, "IsTruncated").pop()?.parse().ok()? {
        true => Some(Some(
            elements(xml, "NextContinuationToken")
                .pop()?
                .replace("&amp;", "&"),
        )),
        false => Some(None),
    }
}

/// Returns the content of each element of a name. Those of S3 have no attributes, and do not nest in themselves.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&open)
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(&close)?.0))
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_incomplete_page_is_never_taken_for_the_whole_list() {
        let page = "<ListBucketResult><Prefix>p/</Prefix><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>\
            <Contents><Key>p/a</Key><Size>7</Size></Contents><CommonPrefixes><Prefix>p/d/</Prefix></CommonPrefixes></ListBucketResult>";
        let mut found = Vec::new();
        assert_eq!(super::parse_page(page, &mut found), Some(Some("t".into())));
        assert_eq!(found, [("a".into(), 7), ("d".into(), 0)]);
        for part in ["</ListBucketResult>", "NextContinuation", "Truncated", "7"] {
            assert_eq!(super::parse_page(&page.replace(part, ""), &mut found), None);
        }
    }
}

//! Fetches a JSON document from an HTTPS URL.

use http::{Request, Uri, header};
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;

use super::{Dialer, Remote, Trust};
use crate::{response::Body, storage::Storage};

const MAX_REDIRECTS: usize = 5;

impl Dialer {
    /// Gets at most `limit` bytes, and follows redirects to HTTPS URLs. The error is a sentence that names the URL.
    pub(crate) async fn get_json(
        &self,
        storage: &Storage,
        url: &str,
        trust: &Trust,
        limit: usize,
    ) -> Result<Value, String> {
        let mut url = url.to_owned();
        for _ in 0..=MAX_REDIRECTS {
            let failed = |why: &dyn std::fmt::Display| format!("Get {url:?}: {why}");
            let uri = url
                .parse::<Uri>()
                .ok()
                .filter(|uri| uri.scheme_str() == Some("https"));
            let uri = uri.ok_or_else(|| failed(&"not an https URL"))?;
            let remote = Remote::at(&uri, trust.clone());
            let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
                .header(header::ACCEPT, "application/json")
                .header(header::USER_AGENT, concat!("skiff/", env!("CARGO_PKG_VERSION")))
                .body(Body::empty());
            let response = self
                .send(storage, &remote, request.map_err(|error| failed(&error))?)
                .await;
            let (head, body) = response.map_err(|status| failed(&status.message))?.into_parts();
            if head.status.is_success() {
                let body = Limited::new(body, limit).collect().await;
                let body = body.map_err(|error| failed(&format_args!("read the response: {error}")))?;
                return skiff_schema::parse_json(&body.to_bytes())
                    .map_err(|_| failed(&"the response is not JSON"));
            }
            let location = head
                .headers
                .get(header::LOCATION)
                .and_then(|value| value.to_str().ok());
            url = match location.filter(|_| head.status.is_redirection()) {
                Some(path) if path.starts_with('/') => format!("https://{}{path}", remote.authority()),
                Some(absolute) => absolute.to_owned(),
                None => return Err(failed(&format_args!("the server answered {}", head.status))),
            };
        }
        Err(format!("Get {url:?}: more than {MAX_REDIRECTS} redirects"))
    }
}

//! One availability check of an APIService: its Service, its endpoints, then its discovery document.

use std::time::Duration;

use http::{Request, header};
use serde_json::Value;
use skiff_objects::ServiceFacts as _;
use skiff_resources::value::text;

use super::{ApiService, headers};
use crate::{
    dialer::{AnswerError, Dialer, Limit, Remote, resolve},
    response::Body,
    status::Status,
    storage::Storage,
};

/// For all attempts together.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Each attempt picks an endpoint again, so that one failing pod rarely fails the check.
const ATTEMPTS: usize = 3;
const MAX_DOCUMENT: Limit = Limit::mebibytes(4);

/// The reason and message of a false `Available` condition.
pub(super) type Failure = (&'static str, String);

/// Why a document could not be read from an extension API server.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Build(#[from] http::Error),
    #[error(transparent)]
    Send(#[from] Status),
    #[error("bad status {0}")]
    Code(http::StatusCode),
    #[error(transparent)]
    Answer(#[from] AnswerError),
    #[error("the response is not a JSON object")]
    NotAnObject,
    #[error("context deadline exceeded")]
    Deadline,
}

/// Returns the `APIResourceList` of an APIService that is not local.
pub(super) async fn run(storage: &Storage, dialer: &Dialer, service: &ApiService) -> Result<Value, Failure> {
    let remote = service.remote(storage);
    check_endpoints(storage, &service.0["spec"]["service"], remote.port)?;
    let path = format!("/apis/{}/{}", service.group(), service.version());
    let attempts = async {
        // Only the error of the last attempt is reported.
        for _ in 1..ATTEMPTS {
            if let Ok(document) = fetch(storage, dialer, &remote, &path).await {
                return Ok(document);
            }
        }
        fetch(storage, dialer, &remote, &path).await
    };
    let fetched = tokio::time::timeout(TIMEOUT, attempts).await;
    fetched.unwrap_or(Err(FetchError::Deadline)).map_err(|why| {
        let message = format!(
            "failing or missing response from https://{}{path}: {why}",
            remote.authority()
        );
        ("FailedDiscoveryCheck", message)
    })
}

/// Returns the hash under which the server's OpenAPI v3 index lists the group and version of an APIService;
/// empty if it gives none.
pub(super) async fn openapi_hash(
    storage: &Storage,
    dialer: &Dialer,
    service: &ApiService,
) -> Result<Option<String>, FetchError> {
    let remote = service.remote(storage);
    let index = tokio::time::timeout(TIMEOUT, fetch(storage, dialer, &remote, "/openapi/v3")).await;
    let index = index.unwrap_or(Err(FetchError::Deadline))?;
    Ok(index["paths"].get(service.openapi_path()).map(|entry| {
        let (_, hash) = text(entry, "serverRelativeURL")
            .split_once("?hash=")
            .unwrap_or_default();
        hash.chars().take_while(char::is_ascii_alphanumeric).collect()
    }))
}

fn check_endpoints(storage: &Storage, reference: &Value, port: u16) -> Result<(), Failure> {
    let namespace = text(reference, "namespace");
    let name = text(reference, "name");
    let subject = format!("service/{name} in {namespace:?}");
    let service = storage.try_peek("", "services", namespace, name);
    let service = service.map_err(|status| {
        (
            "ServiceAccessError",
            format!("{subject} cannot be checked: {status}"),
        )
    })?;
    let service = service.ok_or_else(|| ("ServiceNotFound", format!("{subject} is not present")))?;
    if service.is_external_name() {
        return Ok(());
    }
    let port = port.to_string();
    let port_name = resolve::port_name(&service, &port).map_err(|_| {
        (
            "ServicePortError",
            format!("{subject} is not listening on port {port}"),
        )
    })?;
    resolve::endpoint(storage, &service, port_name, resolve::Reach::PodsAndHosts)
        .map(drop)
        .map_err(|_| {
            let message =
                format!("endpointslices for {subject} have no addresses with port name {port_name:?}");
            ("MissingEndpoints", message)
        })
}

async fn fetch(storage: &Storage, dialer: &Dialer, remote: &Remote, path: &str) -> Result<Value, FetchError> {
    let mut request = Request::get(path)
        .header(header::ACCEPT, "application/json")
        .body(Body::empty())?;
    headers::identify(request.headers_mut(), &super::user())?;
    let response = dialer.send(storage, remote, request).await?;
    if !response.status().is_success() {
        return Err(FetchError::Code(response.status()));
    }
    let document = MAX_DOCUMENT.parse(&MAX_DOCUMENT.read(response.into_body()).await?)?;
    if !document.is_object() {
        return Err(FetchError::NotAnObject);
    }
    Ok(document)
}

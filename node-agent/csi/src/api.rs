//! Requests to the API server. They are untyped, because a typed client for each of six kinds adds much code
//! to the binary.

use std::{sync::LazyLock, time::Duration};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::{AsyncBufReadExt as _, StreamExt as _};
use http::{Method, header::CONTENT_TYPE};
use k8s_openapi::api::core::v1::SecretReference;
use serde_json::Value;
use skiff_formats::json::entries;
use skiff_tasks::shares::{Limiter, Limits};

use crate::{error::Error, messages::Map};

pub(crate) const STORAGE: &str = "/apis/storage.k8s.io/v1";
const TIMEOUT: Duration = Duration::from_secs(15);

/// Limits the number of watches, because they share a connection with the node's lease.
static WATCHES: LazyLock<Limiter> = LazyLock::new(|| Limiter::new(Limits::new(32)));

pub(crate) struct Api(pub kube::Client);

impl Api {
    /// Sends a request, with a body unless that is null. A patch is a merge patch.
    pub async fn send(&self, method: Method, path: &str, body: Value) -> Result<Value, Error> {
        let response = Box::pin(async {
            let kind = if method == Method::PATCH {
                "application/merge-patch+json"
            } else {
                "application/json"
            };
            let body = if body.is_null() {
                Vec::new()
            } else {
                body.to_string().into_bytes()
            };
            let request = http::Request::builder()
                .method(&method)
                .uri(path)
                .header(CONTENT_TYPE, kind);
            let request = request.body(body).map_err(kube::Error::HttpError)?;
            let text = tokio::time::timeout(TIMEOUT, self.0.request_text(request)).await;
            let text = text.map_err(|elapsed| kube::Error::Service(elapsed.into()))??;
            serde_json::from_str(&text).map_err(kube::Error::SerdeError)
        })
        .await;
        response.map_err(|source| Error::Api {
            method,
            path: path.to_owned(),
            source: Box::new(source),
        })
    }

    pub async fn get(&self, path: &str) -> Result<Value, Error> {
        self.send(Method::GET, path, Value::Null).await
    }

    /// Returns null for an object that does not exist.
    pub async fn get_or_null(&self, path: &str) -> Result<Value, Error> {
        match self.get(path).await {
            Err(error) if error.status() == Some(404) => Ok(Value::Null),
            result => result,
        }
    }

    /// Returns the spec of a CSIDriver, or null.
    pub async fn driver_spec(&self, name: &str) -> Result<Value, Error> {
        Ok(self.get_or_null(&format!("{STORAGE}/csidrivers/{name}")).await?["spec"].take())
    }

    /// Returns the data of the referenced Secret, or an empty map if there is no reference.
    pub async fn secrets(&self, reference: Option<&SecretReference>) -> Result<Map, Error> {
        let Some(SecretReference {
            name: Some(name),
            namespace: Some(namespace),
        }) = reference
        else {
            return Ok(Map::new());
        };
        // The name in an inline volume is a tenant's text, and must stay one segment of the path.
        let segment = percent_encoding::utf8_percent_encode(name, NOT_IN_NAMES);
        let secret = self
            .get(&format!("/api/v1/namespaces/{namespace}/secrets/{segment}"))
            .await?;
        let decode =
            |(key, value): (String, String)| match BASE64_STANDARD.decode(value).map(String::from_utf8) {
                Ok(Ok(text)) => Ok((key, text)),
                _ => Err(Error::BinarySecret {
                    secret: format!("{namespace}/{name}"),
                    key,
                }),
            };
        strings(&secret["data"]).into_iter().map(decode).collect()
    }

    /// Waits until the object at `path` has another resource version. Returns `None` if the watch ends or
    /// fails first, and the caller then reads the object at its next interval.
    pub async fn changed(&self, namespace: &str, path: &str, version: &Value) -> Option<()> {
        let _permit = WATCHES.acquire(namespace).await;
        let (collection, name) = path.rsplit_once('/')?;
        let request = http::Request::get(format!(
            "{collection}?watch=true&fieldSelector=metadata.name%3D{name}"
        ));
        let stream = Box::pin(self.0.request_stream(request.body(Vec::new()).ok()?))
            .await
            .ok()?;
        let mut lines = std::pin::pin!(stream.lines());
        loop {
            let event: Value = serde_json::from_str(&lines.next().await?.ok()?).ok()?;
            if event["object"]["metadata"].get("resourceVersion")? != version {
                return Some(());
            }
        }
    }
}

const NOT_IN_NAMES: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.');

/// Returns the string fields of an object.
pub(crate) fn strings(object: &Value) -> Map {
    Map::from_iter(entries(object, "").filter_map(|(key, value)| Some((key.into(), value.as_str()?.into()))))
}

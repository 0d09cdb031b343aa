//! Requests to the API server, and the paths of its resources. The text of every error and warning passes a
//! [`SecretFilter`] here.

use std::{borrow::Cow, collections::HashMap, error::Error as _, pin::Pin, sync::Arc, time::Duration};

use futures::AsyncBufRead;
use http::{Method, Request, StatusCode, header};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::Instant;
use url::form_urlencoded;

pub use self::built_in::*;
use crate::{
    json::{Object as _, messages},
    secret_filter::{self, SecretFilter},
};

/// The media type of JSON.
pub const JSON: &str = "application/json";
/// The media type of a JSON merge patch.
pub const MERGE_PATCH: &str = "application/merge-patch+json";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const FILTER_LIFETIME: Duration = Duration::from_secs(2);

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The server answered 403.
    #[error("{0}")]
    Forbidden(String),
    /// The server answered 404.
    #[error("{0}")]
    NotFound(String),
    /// Any other error status.
    #[error("{0}")]
    Refused(String),
    /// The request got no usable response.
    #[error("{0}")]
    Unreachable(String),
}

impl Failure {
    fn from_status(code: u16, message: String) -> Self {
        match code {
            403 => Self::Forbidden(message),
            404 => Self::NotFound(message),
            _ => Self::Refused(message),
        }
    }
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Self {
        if let kube::Error::Api(status) = error {
            return Self::from_status(
                status.code,
                SecretFilter::default().apply(&status.message, &Value::Null),
            );
        }
        let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
        Self::Unreachable(cause.map_or_else(|| error.to_string(), ToString::to_string))
    }
}

/// Percent-encodes a path segment or a query value.
pub fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Joins a path and the parameters that have a value.
pub fn url<'a>(path: &str, query: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let pairs = query.into_iter().filter(|(_, value)| !value.is_empty());
    match form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
    {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// A group, version and resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// The API group, empty for the core group.
    pub group: Cow<'static, str>,
    /// The version, such as `v1`.
    pub version: Cow<'static, str>,
    /// The name in paths, such as `pods`.
    pub plural: Cow<'static, str>,
}

#[allow(missing_docs, reason = "each resource is named by its plural")]
mod built_in {
    use super::{Cow, Resource};

    const fn built_in(group: &'static str, version: &'static str, plural: &'static str) -> Resource {
        Resource {
            group: Cow::Borrowed(group),
            version: Cow::Borrowed(version),
            plural: Cow::Borrowed(plural),
        }
    }

    pub static AUTOSCALERS: Resource = built_in("autoscaling", "v2", "horizontalpodautoscalers");
    pub static CLAIMS: Resource = built_in("", "v1", "persistentvolumeclaims");
    pub static CONFIG_MAPS: Resource = built_in("", "v1", "configmaps");
    pub static CRON_JOBS: Resource = built_in("batch", "v1", "cronjobs");
    pub static DAEMON_SETS: Resource = built_in("apps", "v1", "daemonsets");
    pub static DEPLOYMENTS: Resource = built_in("apps", "v1", "deployments");
    pub static EVENTS: Resource = built_in("", "v1", "events");
    pub static INGRESSES: Resource = built_in("networking.k8s.io", "v1", "ingresses");
    pub static INGRESS_CLASSES: Resource = built_in("networking.k8s.io", "v1", "ingressclasses");
    pub static JOBS: Resource = built_in("batch", "v1", "jobs");
    pub static NAMESPACES: Resource = built_in("", "v1", "namespaces");
    pub static NODES: Resource = built_in("", "v1", "nodes");
    pub static NODE_METRICS: Resource = built_in("metrics.k8s.io", "v1beta1", "nodes");
    pub static PODS: Resource = built_in("", "v1", "pods");
    pub static POD_METRICS: Resource = built_in("metrics.k8s.io", "v1beta1", "pods");
    pub static REPLICA_SETS: Resource = built_in("apps", "v1", "replicasets");
    pub static REVISIONS: Resource = built_in("apps", "v1", "controllerrevisions");
    pub static SECRETS: Resource = built_in("", "v1", "secrets");
    pub static SERVICES: Resource = built_in("", "v1", "services");
    pub static SLICES: Resource = built_in("discovery.k8s.io", "v1", "endpointslices");
    pub static STATEFUL_SETS: Resource = built_in("apps", "v1", "statefulsets");
    pub static VOLUMES: Resource = built_in("", "v1", "persistentvolumes");
}

impl Resource {
    /// Creates a resource from an `apiVersion`, such as `apps/v1`, and a plural.
    pub fn new(api_version: &str, plural: &str) -> Self {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            plural: plural.to_owned().into(),
        }
    }

    /// Whether the resource's group is not one of Kubernetes' own.
    pub fn is_custom(&self) -> bool {
        self.group.contains('.') && !self.group.ends_with(".k8s.io")
    }

    /// Returns the path of the group version's discovery document.
    pub fn discovery(&self) -> String {
        match &*self.group {
            "" => format!("/api/{}", escape(&self.version)),
            group => format!("/apis/{}/{}", escape(group), escape(&self.version)),
        }
    }

    /// Returns the path of the collection in one namespace, or in all for an empty one.
    pub fn collection(&self, namespace: &str) -> String {
        let base = self.discovery();
        let plural = escape(&self.plural);
        match namespace {
            "" => format!("{base}/{plural}"),
            _ => format!("{base}/namespaces/{}/{plural}", escape(namespace)),
        }
    }

    /// Returns the path of an object. The namespace of a cluster-scoped object is empty.
    pub fn object(&self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection(namespace), escape(name))
    }
}

/// The response to a write.
pub struct Reply {
    /// The HTTP status, which may be an error.
    pub status: StatusCode,
    /// The JSON body, or null if the body is not JSON.
    pub body: Value,
    /// The texts of the `Warning` headers.
    pub warnings: Vec<String>,
}

impl Reply {
    /// Turns an error status into a [`Failure`].
    pub fn checked(self) -> Result<Self, Failure> {
        if self.status.is_success() {
            return Ok(self);
        }
        let message = self.body["message"]
            .as_str()
            .map_or(self.status.to_string(), Into::into);
        Err(Failure::from_status(self.status.as_u16(), message))
    }
}

/// A client that exchanges untyped JSON with the API server. Every request but a stream has a timeout.
#[derive(Clone)]
pub struct Api {
    client: kube::Client,
    /// The filters of the namespaces of recent errors, so that a batch of errors lists their Secrets once.
    recent_filters: Arc<Mutex<HashMap<String, RecentFilter>>>,
}

struct RecentFilter {
    built: Instant,
    filter: Arc<SecretFilter>,
}

impl Api {
    /// Wraps a configured client.
    pub fn new(client: kube::Client) -> Self {
        Self {
            client,
            recent_filters: Arc::default(),
        }
    }

    /// Returns the namespace of the kubeconfig context.
    pub fn default_namespace(&self) -> &str {
        self.client.default_namespace()
    }

    /// Gets a JSON document.
    pub async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.get_as(path, JSON).await
    }

    /// Gets a JSON document in the representation that `accept` names.
    pub async fn get_as(&self, path: &str, accept: &str) -> Result<Value, Failure> {
        let request = Request::get(path).header(header::ACCEPT, accept);
        in_time(self.client.request(build(request, Vec::new())?)).await
    }

    /// Gets an object, and fails unless it still has the `uid` that the user saw.
    pub async fn get_same(&self, path: &str, uid: &str) -> Result<Value, Failure> {
        let object = self.get(path).await?;
        let [found, name] =
            ["metadata.uid", "metadata.name"].map(|field| skiff_formats::json::text(&object, field));
        if found != uid {
            return Err(Failure::Refused(format!(
                "{name} was replaced by another object of the same name"
            )));
        }
        Ok(object)
    }

    /// Sends a write and returns the response's body. An error status is a [`Failure`].
    pub async fn write(
        &self,
        method: Method,
        path: &str,
        media: &str,
        body: &Value,
    ) -> Result<Value, Failure> {
        Ok(self.send(method, path, media, body).await?.checked()?.body)
    }

    /// Sends a write and returns the response, even one with an error status.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        media: &str,
        body: &Value,
    ) -> Result<Reply, Failure> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, media);
        let request = build(request, body.to_string().into())?.map(Into::into);
        let mut reply = in_time(async {
            let (head, body) = self.client.send(request).await?.into_parts();
            let warnings = head.headers.get_all(header::WARNING).iter().map(|value| {
                let text = String::from_utf8_lossy(value.as_bytes());
                serde_json::from_str(text.trim_start_matches("299 - ")).unwrap_or_else(|_| text.into_owned())
            });
            Ok(Reply {
                status: head.status,
                warnings: warnings.collect(),
                // A proxy's error page is not JSON. The status then says what happened.
                body: serde_json::from_slice(&body.collect_bytes().await?).unwrap_or_default(),
            })
        })
        .await?;
        let mut texts = Vec::from_iter(&mut reply.warnings);
        if !reply.status.is_success() {
            texts.extend(messages(&mut reply.body));
        }
        let (namespace, is_secret) = namespace_of_write(path);
        if !texts.is_empty() {
            let own = if is_secret {
                self.filter_of_secret(path, body).await
            } else {
                SecretFilter::default()
            };
            let others = self.filter_of_namespace(namespace).await;
            for text in texts {
                *text = others.apply(&own.apply(text, body), body);
            }
        }
        if is_secret && reply.status.is_success() && !path.contains("dryRun=") {
            self.recent_filters.lock().remove(namespace);
        }
        Ok(reply)
    }

    /// Returns the filter for the Secret that a write has sent, and for the one at its path.
    async fn filter_of_secret(&self, path: &str, sent: &Value) -> SecretFilter {
        let path = path.split('?').next().unwrap_or(path);
        // A creation has the path of the collection.
        if path.rsplit('/').nth(2) == Some("namespaces") {
            return SecretFilter::new([sent]);
        }
        match self.get(path).await {
            Ok(stored) => SecretFilter::new([sent, &stored]),
            Err(Failure::Forbidden(_) | Failure::NotFound(_)) => SecretFilter::new([sent]),
            Err(_) => SecretFilter::withholding(),
        }
    }

    async fn filter_of_namespace(&self, namespace: &str) -> Arc<SecretFilter> {
        if namespace.is_empty() {
            return Arc::default();
        }
        let recent = {
            let mut filters = self.recent_filters.lock();
            filters.retain(|_, recent| recent.built.elapsed() < FILTER_LIFETIME);
            filters.get(namespace).map(|recent| recent.filter.clone())
        };
        if let Some(filter) = recent {
            return filter;
        }
        let path = url(
            &SECRETS.collection(namespace),
            [("fieldSelector", secret_filter::FIELDS)],
        );
        let filter = Arc::new(match self.get(&path).await {
            Ok(list) => SecretFilter::new(list.items("items")),
            Err(Failure::Forbidden(_) | Failure::NotFound(_)) => SecretFilter::default(),
            Err(_) => SecretFilter::withholding(),
        });
        let recent = RecentFilter {
            built: Instant::now(),
            filter: filter.clone(),
        };
        self.recent_filters.lock().insert(namespace.into(), recent);
        filter
    }

    /// Opens an exec session.
    pub async fn connect(&self, path: &str) -> Result<kube::client::Connection, Failure> {
        in_time(self.client.connect(build(Request::get(path), Vec::new())?)).await
    }

    /// Opens a watch or a log.
    pub async fn stream(
        &self,
        path: &str,
        accept: &str,
    ) -> Result<Pin<Box<dyn AsyncBufRead + Send>>, Failure> {
        let request = Request::get(path).header(header::ACCEPT, accept);
        Ok(Box::pin(
            self.client.request_stream(build(request, Vec::new())?).await?,
        ))
    }
}

/// Returns the namespace that a path is in, or an empty one, and whether the path leads to its Secrets.
fn namespace_of_write(path: &str) -> (&str, bool) {
    let segments = path
        .split(['/', '?'])
        .skip_while(|segment| *segment != "namespaces");
    match Vec::from_iter(segments)[..] {
        [_, namespace, plural, ..] => (namespace, plural == SECRETS.plural),
        _ => ("", false),
    }
}

fn build(request: http::request::Builder, body: Vec<u8>) -> Result<Request<Vec<u8>>, Failure> {
    request
        .body(body)
        .map_err(|error| Failure::Refused(error.to_string()))
}

async fn in_time<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, Failure> {
    match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(Failure::Unreachable("the request timed out".into())),
    }
}

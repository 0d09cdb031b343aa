//! [`Extensions`]: the client through which controllers reach aggregated APIs.

use std::{cmp::Reverse, collections::HashSet, sync::Arc, time::Duration};

use futures::{Stream, stream};
use http::{Method, Request, Response, header};
use hyper::body::Incoming;
use serde_json::Value;
use skiff_auth::User;
use skiff_resources::{
    validate::names,
    value::{flag, int, list, text},
};
use tokio::time::Instant;

use super::{Aggregator, ApiService, headers};
use crate::{
    dialer::{AnswerError, Dialer, Limit},
    request::query::percent_encode,
    response::Body,
    status::Status,
    storage::Storage,
    usage::Usage,
};

/// For a request that holds a worker of a controller.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// After a timeout, requests to that APIService fail at once for this long, which leaves the workers to other
/// kinds.
const BREAKER_OPEN: Duration = Duration::from_secs(30);
/// The limit on a response, which may be a whole list.
const MAX_RESPONSE: Limit = Limit::mebibytes(32);

/// A resource of an extension API server whose objects can be listed and deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtensionResource {
    /// API group.
    pub group: String,
    /// The version of the highest priority that has it.
    pub version: String,
    /// Plural name in paths.
    pub plural: String,
    /// Kind of its objects.
    pub kind: String,
    /// Lives in a namespace.
    pub namespaced: bool,
    pub(super) is_watchable: bool,
}

impl ExtensionResource {
    /// The path of an object or, without a name, of a collection.
    pub(super) fn path(&self, namespace: &str, name: &str) -> Result<String, Status> {
        let mut path = format!("/apis/{}/{}", self.group, self.version);
        let scope = if namespace.is_empty() { "" } else { "namespaces" };
        for segment in [scope, namespace, &self.plural, name] {
            push_segment(&mut path, segment)?;
        }
        Ok(path)
    }
}

/// Appends a segment, unless it is empty. A reference can have any name, and must not lead the request to
/// another path.
pub(super) fn push_segment(path: &mut String, segment: &str) -> Result<(), Status> {
    if !names::path_segment(segment).is_empty() {
        return Err(Status::bad_request(format!("invalid resource name {segment:?}")));
    }
    if !segment.is_empty() {
        path.push('/');
        path.extend(percent_encode(segment));
    }
    Ok(())
}

/// Sends requests to extension API servers. Cheap to clone.
#[derive(Clone)]
pub struct Extensions {
    pub(crate) aggregator: Arc<Aggregator>,
    pub(crate) storage: Storage,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) usage: Arc<Usage>,
}

impl Extensions {
    /// The resources that each APIService had at its last successful probe, so an outage does not make its
    /// objects look absent.
    pub fn resources(&self) -> Arc<Vec<ExtensionResource>> {
        self.aggregator.collectable.borrow().clone()
    }

    /// Yields whenever [`resources`](Self::resources) may have changed.
    pub fn changes(&self) -> impl Stream<Item = ()> + Send + use<> {
        stream::unfold(self.aggregator.collectable.subscribe(), |mut changes| async {
            changes.changed().await.ok().map(|()| ((), changes))
        })
    }

    /// Sends a request as `user` for an object or, without a name, for a list. The body of a PATCH is a JSON
    /// merge patch.
    ///
    /// # Errors
    /// The Status that the server answers with; 503 if it is unavailable, times out or answers with anything
    /// else.
    pub async fn request(
        &self,
        user: &User,
        method: Method,
        resource: &ExtensionResource,
        (namespace, name): (&str, &str),
        body: Option<&Value>,
    ) -> Result<Value, Status> {
        if name.is_empty() && method != Method::GET {
            return Err(Status::bad_request("the object has no name"));
        }
        let service = self.service(resource)?;
        let path = resource.path(namespace, name)?;
        self.exchange(user, &service, method, &path, body).await
    }

    /// Reads the `scale` subresource of an object, or replaces it with `new`.
    ///
    /// # Errors
    /// The errors of [`request`](Self::request).
    pub async fn scale(
        &self,
        user: &User,
        resource: &ExtensionResource,
        (namespace, name): (&str, &str),
        new: Option<&Value>,
    ) -> Result<Value, Status> {
        let service = self.service(resource)?;
        let path = resource.path(namespace, name)? + "/scale";
        let method = if new.is_some() { Method::PUT } else { Method::GET };
        self.exchange(user, &service, method, &path, new).await
    }

    /// Sends a request and reads the response, within the timeout and unless the breaker is open.
    async fn exchange(
        &self,
        user: &User,
        service: &ApiService,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Status> {
        let breakers = &self.aggregator.breakers;
        breakers.lock().retain(|_, until| *until > Instant::now());
        if breakers.lock().contains_key(service.name()) {
            return Err(timed_out(service));
        }
        let exchange = async { read(self.send(user, service, method, path, body).await?).await };
        tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| {
            let until = Instant::now() + BREAKER_OPEN;
            breakers.lock().insert(service.name().to_owned(), until);
            Err(timed_out(service))
        })
    }

    /// The APIService of a resource, if it is available.
    pub(super) fn service(&self, resource: &ExtensionResource) -> Result<ApiService, Status> {
        let ExtensionResource { group, version, .. } = resource;
        let service = self.aggregator.find(&self.storage, group, version);
        // Not a 404, which would say that an object is gone.
        let service =
            service.ok_or_else(|| Status::unavailable(format!("{group}/{version} is not served")))?;
        service.require_available()?;
        Ok(service)
    }

    pub(super) async fn send(
        &self,
        user: &User,
        service: &ApiService,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response<Incoming>, Status> {
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, content_type)
            .body(body.map_or_else(Body::empty, |body| Body::full(body.to_string())))
            .map_err(Status::internal)?;
        headers::identify(request.headers_mut(), user)?;
        let remote = service.remote(&self.storage);
        self.dialer.send(&self.storage, &remote, request).await
    }
}

pub(super) fn timed_out(service: &ApiService) -> Status {
    Status::unavailable(format!("APIService {:?} timed out", service.name()))
}

/// The object of a successful response. Only a Status can say that an object is absent: a bare 404 may come
/// from a wrong server.
pub(super) async fn read(response: Response<Incoming>) -> Result<Value, Status> {
    let code = response.status();
    let body = MAX_RESPONSE.read(response.into_body()).await;
    let object = match body.and_then(|body| MAX_RESPONSE.parse(&body)) {
        Ok(object) => object,
        Err(AnswerError::Syntax(_)) => Value::Null,
        Err(error) => return Err(Status::unavailable(error.to_string())),
    };
    if code.is_success() && object.is_object() {
        return Ok(object);
    }
    let message = text(&object, "message");
    Err(match (text(&object, "kind"), text(&object, "reason")) {
        ("Status", "NotFound") => Status::new(404, "NotFound", message),
        ("Status", "Conflict") => Status::conflicting(message),
        _ => Status::unavailable(format!("unexpected response ({code}) {message}").trim_end()),
    })
}

/// The resources that can be listed and deleted, once each, from APIServices and their `APIResourceList`s.
pub(super) fn collectable<'a>(
    documents: impl Iterator<Item = (&'a ApiService, &'a Value)>,
) -> Vec<ExtensionResource> {
    let mut documents: Vec<_> = documents.collect();
    documents.sort_by_key(|(service, _)| (Reverse(int(&service.0, "spec.versionPriority")), service.name()));
    let mut resources = Vec::new();
    let mut seen = HashSet::new();
    for (service, document) in documents {
        for listed in list(document, "resources") {
            let supports = |verb: &str| list(listed, "verbs").iter().any(|given| given == verb);
            let plural = text(listed, "name");
            if !plural.is_empty()
                && !plural.contains('/')
                && supports("list")
                && supports("delete")
                && seen.insert((service.group(), plural))
            {
                resources.push(ExtensionResource {
                    group: service.group().to_owned(),
                    version: service.version().to_owned(),
                    plural: plural.to_owned(),
                    kind: text(listed, "kind").to_owned(),
                    namespaced: flag(listed, "namespaced"),
                    is_watchable: supports("watch"),
                });
            }
        }
    }
    resources
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_resource_is_used_in_its_preferred_version_and_only_below_its_own_path() {
        let service = |version: &str, priority: i64| {
            let spec = json!({"group": "example.com", "version": version, "versionPriority": priority});
            ApiService(Arc::new(json!({"spec": spec})))
        };
        let document = json!({"resources": [
            {"name": "things", "verbs": ["delete", "list"]},
            {"name": "things/status", "verbs": ["delete", "list"]},
            {"name": "metrics", "verbs": ["get", "list"]}]});
        let services = [service("v1", 10), service("v2", 20)];
        let resources = collectable(services.iter().map(|service| (service, &document)));
        assert_eq!(resources.len(), 1);
        assert_eq!(
            resources[0].path("a", "b?c").unwrap(),
            "/apis/example.com/v2/namespaces/a/things/b%3Fc"
        );
        for name in ["..", "../secrets", "%2e%2e"] {
            assert!(resources[0].path("a", name).is_err(), "{name}");
        }
    }
}

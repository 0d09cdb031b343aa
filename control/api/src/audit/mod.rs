//! The audit log (Kubernetes, "Auditing"; audit.k8s.io/v1): one JSON line per event, filtered by the policy.
//!
//! The main path: `Audit::begin` when a request arrives → `Trail::identified` after authentication, which
//! evaluates the policy → `Trail::ended` with the response, or the trail's drop if the client has
//! disconnected → `log` (a thread that writes and rotates).

mod log;
mod policy;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::SystemTime};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{HeaderMap, Response, StatusCode, header};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_auth::User;

pub use log::Rotation;
pub use policy::PolicyError;

use crate::{
    request::{AuditAnnotations, RequestInfo, header_text},
    response::Body,
};
use log::Log;
use policy::{AuditDecision, Level, Policy};

/// The audit policy and the log's destination.
#[derive(Clone, Debug)]
pub struct Config {
    /// `audit.k8s.io/v1` Policy, YAML or JSON.
    pub policy: PathBuf,
    /// The log; `-`: standard output.
    pub path: PathBuf,
    /// The file that takes the place of [`Self::path`] while the cluster awaits its [`crate::confirmation`].
    pub unconfirmed_path: Option<PathBuf>,
    /// Whether the path of the log may have symlinks. It must not where a pod could make one.
    pub follows_links: bool,
    /// The rotation and retention of the log.
    pub rotation: Rotation,
}

/// Why audit logging cannot start.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    /// The policy is unusable.
    #[error("audit policy {path:?}")]
    Policy {
        /// The policy file.
        path: PathBuf,
        /// The cause.
        source: PolicyError,
    },
    /// The log cannot be written.
    #[error("audit log {path:?}")]
    Log {
        /// The log file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

/// The audit log of a server.
pub(crate) struct Audit {
    policy: Policy,
    log: Log,
}

impl Audit {
    pub(crate) fn open(
        config: &Config,
        store: &skiff_store::Store,
        tasks: &skiff_tasks::Tasks,
    ) -> Result<Self, AuditError> {
        let policy = std::fs::read(&config.policy)
            .map_err(PolicyError::Read)
            .and_then(|text| Policy::parse(&text))
            .map_err(|source| AuditError::Policy {
                path: config.policy.clone(),
                source,
            })?;
        let log = Log::open(config, store, tasks).map_err(|source| AuditError::Log {
            path: config.path.clone(),
            source,
        })?;
        Ok(Self { policy, log })
    }

    /// Begins the trail of a request.
    pub(crate) fn begin(
        self: &Arc<Self>,
        info: &RequestInfo,
        uri: &http::Uri,
        headers: &HeaderMap,
        peer: SocketAddr,
    ) -> Trail {
        let agent = header_text(headers, header::USER_AGENT);
        Trail {
            audit: self.clone(),
            info: info.clone(),
            uri: uri.path_and_query().map_or_else(String::new, ToString::to_string),
            agent: agent.unwrap_or_default().to_owned(),
            peer,
            id: crate::registry::meta::new_uid(),
            received: now(),
            known: Mutex::default(),
            tapped: Arc::default(),
            annotations: AuditAnnotations::collecting(),
            end: Some(json!({
                "metadata": {}, "status": "Failure",
                "message": "the client disconnected before the response; the request may have been applied",
            })),
        }
    }
}

/// The limit on a field of `objectRef`. No valid name is longer, and a refused request must not fill the log
/// at the level `Metadata`.
const MAX_REFERENCE_BYTES: usize = 512;
/// The largest protobuf body that is logged in canonical form, which can take a thousand times its size in
/// memory.
const MAX_CANONICAL_BYTES: usize = 32 << 10;

/// Receives the body of a request, and keeps as much as the policy logs.
#[derive(Clone)]
pub(crate) struct Tap {
    keeps_body: bool,
    tapped: Arc<Mutex<TapState>>,
}

#[derive(Default)]
struct TapState {
    body: Option<Bytes>,
    /// The fields of `objectRef` that come from the body.
    reference: serde_json::Map<String, Value>,
}

impl Tap {
    pub(crate) fn leave(&self, body: &Bytes) {
        self.tapped.lock().body = self.keeps_body.then(|| body.clone());
    }

    /// Records the identity of the decoded object, since the path of a create has no name. Source:
    /// `LogRequestObject` in Kubernetes.
    pub(crate) fn decoded(&self, object: &Value) {
        let reference = ["name", "uid", "resourceVersion"]
            .into_iter()
            .filter_map(|field| {
                let text = object["metadata"][field]
                    .as_str()
                    .filter(|text| !text.is_empty())?;
                Some((
                    field.to_owned(),
                    text[..text.floor_char_boundary(MAX_REFERENCE_BYTES)].into(),
                ))
            });
        self.tapped.lock().reference = reference.collect();
    }
}

/// The audit state of a request after authentication.
struct UserAudit {
    decision: AuditDecision,
    /// The tenant whose share of the queue the events use.
    tenant: String,
    user: Value,
    impersonated: Option<Value>,
    /// The verb that allowed a constrained impersonation.
    constraint: Option<String>,
}

/// The audit trail of one request. Its end is always logged, because a client's disconnect does not undo the
/// request.
pub(crate) struct Trail {
    audit: Arc<Audit>,
    info: RequestInfo,
    uri: String,
    agent: String,
    peer: SocketAddr,
    id: String,
    received: String,
    known: Mutex<Option<UserAudit>>,
    tapped: Arc<Mutex<TapState>>,
    annotations: AuditAnnotations,
    /// The outcome to log if the trail is dropped; `None` once it is logged.
    end: Option<Value>,
}

impl Trail {
    /// Returns the audit ID, which clients get in the response.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// The collector of the annotations that the events of this request carry.
    pub(crate) fn annotations(&self) -> AuditAnnotations {
        self.annotations.clone()
    }

    /// Records the authenticated user. Returns the receiver of the body, if the policy logs the request.
    pub(crate) fn identified(&self, user: &User) -> Option<Tap> {
        let known = self.audit_of(user, value(user));
        if known.decision.wants("RequestReceived") {
            let event = self.event(&known, "RequestReceived");
            self.audit.log.write(&known.tenant, &event);
        }
        let level = known.decision.level;
        *self.known.lock() = Some(known);
        (level >= Level::Metadata).then(|| Tap {
            keeps_body: level >= Level::Request,
            tapped: self.tapped.clone(),
        })
    }

    /// Records an authorized impersonation, and the verb that allowed it if it is a constrained one.
    pub(crate) fn acts_as(&self, user: &User, constraint: Option<String>) {
        if let Some(known) = &mut *self.known.lock() {
            known.impersonated = Some(value(user));
            known.constraint = constraint;
        }
    }

    fn audit_of(&self, user: &User, shown: Value) -> UserAudit {
        UserAudit {
            decision: self.audit.policy.decide(user, &self.info),
            tenant: crate::budget::tenant(user).to_owned(),
            user: shown,
            impersonated: None,
            constraint: None,
        }
    }

    /// Returns the audit state of a request that failed authentication, which is logged too.
    fn unauthenticated(&self) -> UserAudit {
        self.audit_of(&User::default(), json!({}))
    }

    /// Records the response, or its start if it is long-running: a watch keeps the trail until it ends.
    pub(crate) fn ended(mut self, mut response: Response<Body>) -> Response<Body> {
        let stage = self.answered(&response);
        self.end = None;
        if stage == "ResponseStarted"
            && let Body::Stream(pieces) = response.body_mut()
        {
            self.end = Some(json!({"metadata": {}, "code": 200}));
            let pieces = std::mem::replace(pieces, Box::pin(stream::empty()));
            *response.body_mut() = Body::stream(pieces.inspect(move |_| {
                // The closure owns the trail, so that the trail ends with the stream.
                let _ = &self;
            }));
        }
        response
    }

    /// Logs the event for the response head, and returns its stage.
    fn answered(&self, response: &Response<Body>) -> &'static str {
        let mut known = self.known.lock();
        let known = known.get_or_insert_with(|| self.unauthenticated());
        let goes_on = self.info.verb == "watch" || response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let stage = if goes_on {
            "ResponseStarted"
        } else {
            "ResponseComplete"
        };
        if !known.decision.wants(stage) {
            return stage;
        }
        let mut event = self.event(known, stage);
        let code = response.status().as_u16();
        event["responseStatus"] = json!({"metadata": {}, "code": code});
        // The `Status` of a success is short, so a deleted object need not be parsed to find one.
        let is_short = matches!(response.body(), Body::Full(Some(bytes)) if bytes.len() <= 1024)
            && !response.headers().contains_key(header::CONTENT_ENCODING);
        let may_be_status = code >= 400 || (is_short && matches!(self.info.verb, "create" | "delete"));
        // A body that does not decode is left out of the event, which is still written.
        let answer = match response.body() {
            _ if !may_be_status && known.decision.level < Level::RequestResponse => None,
            Body::Full(Some(bytes)) if response.headers().contains_key(header::CONTENT_ENCODING) => {
                let mut plain = Vec::new();
                std::io::copy(&mut flate2::read::GzDecoder::new(&bytes[..]), &mut plain)
                    .ok()
                    .and_then(|_| parse_encoded(&plain))
            }
            Body::Full(Some(bytes)) if code >= 400 => parse(bytes),
            Body::Full(Some(bytes)) => parse_encoded(bytes),
            _ => None,
        };
        if let Some(answer) = &answer
            && answer["kind"] == "Status"
            && answer["apiVersion"] == "v1"
        {
            for field in ["status", "message", "reason", "details"] {
                if !answer[field].is_null() {
                    event["responseStatus"][field] = answer[field].clone();
                }
            }
        }
        if known.decision.level >= Level::RequestResponse
            && let Some(answer) = answer
        {
            event["responseObject"] = known.decision.trimmed(answer);
        }
        self.audit.log.write(&known.tenant, &event);
        stage
    }

    fn event(&self, known: &UserAudit, stage: &str) -> Value {
        let mut event = json!({
            "kind": "Event", "apiVersion": "audit.k8s.io/v1",
            "level": known.decision.level, "auditID": self.id, "stage": stage,
            "requestURI": self.uri, "verb": self.info.verb, "user": known.user,
            "sourceIPs": [self.peer.ip().to_canonical().to_string()], "userAgent": self.agent,
            "requestReceivedTimestamp": self.received, "stageTimestamp": now(),
        });
        if known.decision.level >= Level::Request
            && let Some(body) = &self.tapped.lock().body
            && let Some(object) = parse(body)
        {
            event["requestObject"] = known.decision.trimmed(object);
        }
        for (key, value) in self.annotations.joined() {
            event["annotations"][key] = value.into();
        }
        if let Some(user) = &known.impersonated {
            event["impersonatedUser"] = user.clone();
        }
        if let Some(verb) = &known.constraint {
            event["authenticationMetadata"] = json!({"impersonationConstraint": verb});
        }
        if self.info.is_resource {
            let mut object = self.tapped.lock().reference.clone();
            for (field, text) in [
                ("resource", &self.info.resource),
                ("namespace", &self.info.namespace),
                ("name", &self.info.selected_name),
                ("name", &self.info.name),
                ("apiGroup", &self.info.group),
                ("apiVersion", &self.info.version),
                ("subresource", &self.info.subresource),
            ] {
                if !text.is_empty() {
                    object.insert(field.into(), text.as_str().into());
                }
            }
            event["objectRef"] = object.into();
        }
        event
    }
}

impl Drop for Trail {
    /// Logs the end of a watch, or of a request whose client has disconnected.
    fn drop(&mut self) {
        let Some(end) = self.end.take() else { return };
        let known = self.known.lock().take().unwrap_or_else(|| self.unauthenticated());
        if known.decision.wants("ResponseComplete") {
            let mut event = self.event(&known, "ResponseComplete");
            event["responseStatus"] = end;
            self.audit.log.write(&known.tenant, &event);
        }
    }
}

fn value(user: &User) -> Value {
    serde_json::to_value(user).unwrap_or_default()
}

/// Parses JSON or protobuf.
fn parse_encoded(body: &[u8]) -> Option<Value> {
    let Ok(mut object) = crate::request::protobuf::decode(body, "", "") else {
        return skiff_schema::parse_json(body).ok();
    };
    if body.len() <= MAX_CANONICAL_BYTES
        && let Some(ty) = skiff_schema::lookup(object["apiVersion"].as_str()?, object["kind"].as_str()?)
    {
        skiff_schema::canonicalize(&mut object, ty);
    }
    Some(object)
}

/// Parses the body of a request or a failure, which may also be YAML.
fn parse(body: &Bytes) -> Option<Value> {
    parse_encoded(body)
        .or_else(|| {
            skiff_formats::yaml::parse(body)
                .ok()
                .map(|(skiff_schema::Literal(value), _)| value)
        })
        .filter(|value: &Value| value.is_object() || value.is_array())
}

fn now() -> String {
    // MicroTime has microsecond precision.
    let now = jiff::Timestamp::try_from(SystemTime::now()).unwrap_or_default();
    now.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::request::query::Query;

    const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Request
  users: [jane]
- level: Metadata
  users: [mary]
";

    fn begin(path: &str) -> (Trail, impl Iterator<Item = Value> + use<>) {
        let (log, lines) = Log::with_queue();
        let events =
            std::iter::from_fn(move || Some(serde_json::from_str(&lines.try_recv().ok()?.0).unwrap()));
        let policy = Policy::parse(POLICY).unwrap();
        let info = RequestInfo::parse(&Method::POST, path, &Query::parse(""));
        let peer = ([127, 0, 0, 1], 1).into();
        let trail =
            Arc::new(Audit { policy, log }).begin(&info, &path.parse().unwrap(), &HeaderMap::new(), peer);
        (trail, events)
    }

    #[test]
    fn a_request_whose_client_has_gone_is_written_down_once() {
        let jane = User::authenticated("jane", &[]);
        let pods = "/api/v1/namespaces/a/pods";
        let (trail, mut events) = begin(pods);
        let tap = trail.identified(&jane).unwrap();
        tap.leave(&Bytes::from_static(b"{\"kind\": \"Pod\"}"));
        drop(trail);
        let event = events.next().unwrap();
        assert_eq!(event["stage"], "ResponseComplete");
        assert_eq!(event["requestObject"], json!({"kind": "Pod"}));
        assert_eq!(event["responseStatus"]["status"], "Failure");

        let (trail, mut events) = begin(pods);
        trail.identified(&jane);
        drop(trail.ended(Response::new(Body::empty())));
        assert_eq!(events.next().unwrap()["responseStatus"]["code"], 200);
        assert!(events.next().is_none());
    }

    #[test]
    fn a_status_is_logged_whether_it_is_a_success_or_yaml() {
        let failure = Bytes::from("apiVersion: v1\nkind: Status\nstatus: Failure\n");
        for (code, body, status) in [
            (201, crate::status::created(), "Success"),
            (404, failure, "Failure"),
        ] {
            let (trail, mut events) = begin("/api/v1/namespaces/a/pods/b/eviction");
            trail.identified(&User::authenticated("mary", &[]));
            drop(trail.ended(Response::builder().status(code).body(Body::full(body)).unwrap()));
            assert_eq!(
                events.next().unwrap()["responseStatus"],
                json!({"metadata": {}, "status": status, "code": code})
            );
        }
    }

    #[test]
    fn the_policy_applies_to_the_impersonating_user() {
        let jane = User::authenticated("jane", &[]);
        let john = User::authenticated("john", &[]);
        for (user, other, events_of) in [(&jane, &john, 1), (&john, &jane, 0)] {
            let (trail, events) = begin("/api/v1/namespaces/a/pods");
            trail.identified(user);
            trail.acts_as(other, None);
            drop(trail);
            let events: Vec<Value> = events.collect();
            assert_eq!(events.len(), events_of);
            for event in events {
                assert_eq!(event["user"]["username"], "jane");
                assert_eq!(event["impersonatedUser"]["username"], "john");
            }
        }
    }

    #[test]
    fn the_body_names_an_object_that_the_path_does_not() {
        for (path, name) in [("secrets", "sent"), ("secrets/addressed", "addressed")] {
            let (trail, mut events) = begin(&format!("/api/v1/namespaces/a/{path}"));
            let tap = trail.identified(&User::authenticated("mary", &[])).unwrap();
            let secret = json!({"metadata": {"name": "sent"}, "data": {"password": "aGk="}});
            tap.leave(&secret.to_string().into());
            tap.decoded(&secret);
            drop(trail);
            let event = events.next().unwrap();
            assert_eq!(event["objectRef"]["name"], name);
            assert_eq!(event.get("requestObject"), None);
        }
    }
}

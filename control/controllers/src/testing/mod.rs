//! An in-memory API server with the behaviour that controllers depend on: revisions, conflicts, watch,
//! generateName, graceful deletion and finalizers. It can be made to fail between any two writes.

pub mod cluster;
pub mod crash;
mod growth;
mod neighbours;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    task::{Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_sleep_plan::{Questions, Reports, Transition, Workload, WorkloadRef};
use tokio::sync::{mpsc, watch};

use crate::{
    Api, ApiError, Binding, DeleteOptions, ResourceKind, ResourceName, WatchEvent,
    machinery::{Clock, Object, resource_of},
};

pub use cluster::Cluster;

type Id = (ResourceName<'static>, String, String);
type Wanted = fn(&str) -> bool;

/// Leaks a resource name, so that the server can store it.
fn leak(r: ResourceName<'_>) -> ResourceName<'static> {
    let [group, version, plural] = [r.group, r.version, r.plural].map(|text| &*text.to_owned().leak());
    ResourceName {
        group,
        version,
        plural,
    }
}

fn json_of(object: &Value) -> Bytes {
    object.to_string().into()
}

/// The server.
pub struct MemoryApi {
    state: Mutex<State>,
    /// Writes left before every call fails; negative for no limit.
    budget: AtomicI64,
    /// The time that the controllers' writes take, by the namespace that they concern.
    delays: Mutex<HashMap<String, Duration>>,
    kinds: watch::Sender<Vec<Arc<ResourceKind>>>,
}

struct State {
    clock: Clock,
    objects: BTreeMap<(String, String, String), (ResourceName<'static>, Arc<Value>)>,
    watchers: HashMap<ResourceName<'static>, Vec<(Wanted, mpsc::Sender<WatchEvent>)>>,
    revision: u64,
    writes: u64,
    binds: u64,
}

fn error(code: u16, reason: &str, message: impl Into<String>) -> ApiError {
    ApiError {
        code,
        reason: reason.to_owned(),
        message: message.into(),
        is_namespace_terminating: false,
    }
}

fn path(r: ResourceName<'static>, namespace: &str, name: &str) -> (String, String, String) {
    (
        format!("{}/{}", r.group, r.plural),
        namespace.to_owned(),
        name.to_owned(),
    )
}

fn id_of(r: ResourceName<'static>, object: &Value) -> Id {
    let text = |f: &str| object["metadata"][f].as_str().unwrap_or_default().to_owned();
    (r, text("namespace"), text("name"))
}

/// Returns the namespace of an object, or of a volume's claim.
fn owner(object: &Value) -> &str {
    let namespace = object["metadata"]["namespace"].as_str();
    namespace
        .or(object["spec"]["claimRef"]["namespace"].as_str())
        .unwrap_or_default()
}

impl MemoryApi {
    /// Creates an empty server.
    pub fn new(clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                clock,
                objects: BTreeMap::new(),
                watchers: HashMap::new(),
                revision: 0,
                writes: 0,
                binds: 0,
            }),
            budget: AtomicI64::new(-1),
            delays: Mutex::default(),
            kinds: watch::Sender::new(kinds()),
        })
    }

    /// Serves a further kind, as an established CRD does.
    pub fn install<T: Object>(&self, namespaced: bool) {
        let kind = ResourceKind {
            group: T::GROUP.into(),
            version: T::VERSION.into(),
            plural: T::URL_PATH_SEGMENT.into(),
            kind: T::KIND.into(),
            namespaced,
            is_custom: true,
            is_aggregated: false,
        };
        self.kinds.send_modify(|kinds| kinds.push(Arc::new(kind)));
    }

    /// Whether a kind has ever been watched.
    pub fn is_watched<T: Object>(&self) -> bool {
        self.state.lock().watchers.contains_key(&resource_of::<T>())
    }

    /// Fails every call after `writes` more writes, or never with `None`.
    pub fn die_after(&self, writes: Option<i64>) {
        self.budget.store(writes.unwrap_or(-1), Ordering::SeqCst);
    }

    /// Delays the writes of a namespace's objects and volumes, as a slow webhook does.
    pub fn delay_writes(&self, namespace: &str, delay: Duration) {
        self.delays.lock().insert(namespace.to_owned(), delay);
    }

    async fn admit(&self, r: ResourceName<'static>, namespace: &str, name: &str) {
        let stored = self.state.lock().objects.get(&path(r, namespace, name)).cloned();
        let owner = stored.as_ref().map_or(namespace, |(_, object)| owner(object));
        let delay = self.delays.lock().get(owner).copied();
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
    }

    /// Whether it has died.
    pub fn is_dead(&self) -> bool {
        self.budget.load(Ordering::SeqCst) == 0
    }

    /// Returns the number of writes so far.
    pub fn writes(&self) -> u64 {
        self.state.lock().writes
    }

    /// Returns the number of calls of bind so far.
    pub fn binds(&self) -> u64 {
        self.state.lock().binds
    }

    /// All objects of a type.
    pub fn all<T: Object>(&self) -> Vec<T> {
        let prefix = path(resource_of::<T>(), "", "").0;
        let state = self.state.lock();
        let found = state.objects.iter().filter(|((r, _, _), _)| *r == prefix);
        found.map(|(_, (_, v))| T::deserialize(&**v).unwrap()).collect()
    }

    /// One object.
    pub fn one<T: Object>(&self, namespace: &str, name: &str) -> Option<T> {
        let key = path(resource_of::<T>(), namespace, name);
        self.state
            .lock()
            .objects
            .get(&key)
            .map(|(_, v)| T::deserialize(&**v).unwrap())
    }

    /// Creates as a client would.
    pub fn put<T: Object>(&self, object: Value) -> T {
        let created = self.insert(resource_of::<T>(), object).unwrap();
        T::deserialize(&*created).unwrap()
    }

    /// Changes an object in place, spec and status alike.
    pub fn change<T: Object>(&self, namespace: &str, name: &str, change: impl FnOnce(&mut Value)) {
        let r = resource_of::<T>();
        let mut state = self.state.lock();
        let old = state.objects[&path(r, namespace, name)].1.clone();
        let mut new = (*old).clone();
        change(&mut new);
        state.store(r, &old, new);
    }

    /// Deletes as a client would.
    pub fn remove<T: Object>(&self, namespace: &str, name: &str, options: &DeleteOptions) {
        self.state
            .lock()
            .delete(resource_of::<T>(), namespace, name, options)
            .unwrap();
    }

    fn spend(&self) -> Result<(), ApiError> {
        let spent = self
            .budget
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| match left {
                0 => None,
                left if left > 0 => Some(left - 1),
                left => Some(left),
            });
        spent
            .map(|_| ())
            .map_err(|_| error(503, "ServiceUnavailable", "dead"))
    }

    fn insert(&self, r: ResourceName<'static>, mut object: Value) -> Result<Arc<Value>, ApiError> {
        let mut state = self.state.lock();
        let metadata = object["metadata"].as_object_mut().expect("metadata");
        if metadata.get("name").is_none_or(Value::is_null) {
            let prefix = metadata["generateName"].as_str().unwrap_or_default().to_owned();
            let suffix = state.revision + 1;
            metadata.insert("name".into(), json!(format!("{prefix}{suffix:05}")));
        }
        if r.plural == "namespaces" || r.plural == "nodes" {
            metadata.remove("namespace");
        }
        let (_, namespace, name) = id_of(r, &object);
        let key = path(r, &namespace, &name);
        if state.objects.contains_key(&key) {
            return Err(error(
                409,
                "AlreadyExists",
                format!("{} \"{name}\" already exists", r.plural),
            ));
        }
        if let Some((_, ns)) = state.objects.get(&path(NAMESPACES, "", &namespace))
            && !ns["metadata"]["deletionTimestamp"].is_null()
        {
            let text = format!(
                "unable to create new content in namespace {namespace} because it is being terminated"
            );
            return Err(ApiError {
                is_namespace_terminating: true,
                ..error(403, "Forbidden", text)
            });
        }
        state.revision += 1;
        state.writes += 1;
        let revision = state.revision;
        object["metadata"]["uid"] = json!(format!("uid-{revision:06}"));
        object["metadata"]["resourceVersion"] = json!(revision.to_string());
        object["metadata"]["generation"] = json!(1);
        object["metadata"]["creationTimestamp"] = state.now();
        object["metadata"]["managedFields"] = json!([{"time": state.now()}]);
        if r.plural == "namespaces" {
            object["spec"] = json!({"finalizers": ["kubernetes"]});
            object["status"] = json!({"phase": "Active"});
        }
        let object = Arc::new(object);
        state.objects.insert(key, (r, object.clone()));
        state.send(r, &Value::Null, WatchEvent::Applied(json_of(&object)));
        Ok(object)
    }
}

const NAMESPACES: ResourceName = ResourceName {
    group: "",
    version: "v1",
    plural: "namespaces",
};

impl State {
    fn now(&self) -> Value {
        json!(self.clock.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
    }

    fn send(&mut self, r: ResourceName<'static>, old: &Value, event: WatchEvent) {
        let old = old.to_string();
        let is_told = |wanted: Wanted| match &event {
            WatchEvent::Applied(json) => wanted(std::str::from_utf8(json).unwrap()) || wanted(&old),
            _ => true,
        };
        if let Some(watchers) = self.watchers.get_mut(&r) {
            watchers.retain(|(wanted, w)| {
                !is_told(*wanted) || w.try_send(event.clone()).is_ok() || !w.is_closed()
            });
        }
    }

    fn store(&mut self, r: ResourceName<'static>, old: &Value, mut new: Value) -> Arc<Value> {
        let mut comparable = new.clone();
        for field in ["resourceVersion", "managedFields"] {
            comparable["metadata"][field] = old["metadata"][field].clone();
        }
        if comparable == *old {
            return Arc::new(comparable);
        }
        self.revision += 1;
        self.writes += 1;
        let (_, namespace, name) = id_of(r, &new);
        if new["spec"] != old["spec"] {
            new["metadata"]["generation"] = json!(old["metadata"]["generation"].as_i64().unwrap_or(0) + 1);
        }
        new["metadata"]["resourceVersion"] = json!(self.revision.to_string());
        new["metadata"]["managedFields"] = json!([{"time": self.now()}]);
        let key = path(r, &namespace, &name);
        let new = Arc::new(new);
        let held = |list: &Value| list.as_array().is_some_and(|l| !l.is_empty());
        let deleting = !new["metadata"]["deletionTimestamp"].is_null();
        let finalizing = held(&new["metadata"]["finalizers"])
            || (r == NAMESPACES && held(&new["spec"]["finalizers"]))
            || (r.plural == "pods"
                && new["metadata"]["deletionGracePeriodSeconds"]
                    .as_i64()
                    .unwrap_or(0)
                    > 0);
        if deleting && !finalizing {
            self.objects.remove(&key);
            self.send(r, old, WatchEvent::Deleted(json_of(&new)));
        } else {
            self.objects.insert(key, (r, new.clone()));
            self.send(r, old, WatchEvent::Applied(json_of(&new)));
        }
        new
    }

    fn delete(
        &mut self,
        r: ResourceName<'static>,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(), ApiError> {
        let key = path(r, namespace, name);
        let Some((_, old)) = self.objects.get(&key).cloned() else {
            return Err(error(
                404,
                "NotFound",
                format!("{} \"{name}\" not found", r.plural),
            ));
        };
        if options
            .uid
            .as_deref()
            .is_some_and(|uid| old["metadata"]["uid"] != uid)
        {
            return Err(error(409, "Conflict", "the uid in the precondition differs"));
        }
        let mut new = (*old).clone();
        let finalizer = match options.propagation {
            Some("Foreground") => Some("foregroundDeletion"),
            Some("Orphan") => Some("orphan"),
            _ => None,
        };
        let mut finalizers: Vec<String> =
            serde_json::from_value(new["metadata"]["finalizers"].clone()).unwrap_or_default();
        if let Some(f) = finalizer
            && !finalizers.iter().any(|x| x == f)
        {
            finalizers.push(f.to_owned());
        }
        if !finalizers.is_empty() {
            new["metadata"]["finalizers"] = json!(finalizers);
        }
        if new["metadata"]["deletionTimestamp"].is_null() {
            new["metadata"]["deletionTimestamp"] = self.now();
        }
        if r.plural == "pods" {
            let bound = new["spec"]["nodeName"].as_str().is_some_and(|n| !n.is_empty());
            let grace = options
                .grace_seconds
                .or(new["spec"]["terminationGracePeriodSeconds"].as_i64());
            let grace = if bound { grace.unwrap_or(0) } else { 0 };
            new["metadata"]["deletionGracePeriodSeconds"] = json!(grace);
        }
        if r == NAMESPACES {
            new["status"]["phase"] = json!("Terminating");
        }
        self.store(r, &old, new);
        Ok(())
    }
}

impl Api for MemoryApi {
    fn kinds(&self) -> Vec<Arc<ResourceKind>> {
        self.kinds.borrow().clone()
    }

    fn kind_changes(&self) -> BoxStream<'static, ()> {
        stream::unfold(self.kinds.subscribe(), |mut kinds| async move {
            kinds.changed().await.ok().map(|()| ((), kinds))
        })
        .boxed()
    }

    fn get<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Value>, ApiError>> {
        Box::pin(async move {
            let r = leak(r);
            let state = self.state.lock();
            let found = state
                .objects
                .get(&path(r, namespace, name))
                .map(|(_, v)| v.clone());
            found.ok_or_else(|| error(404, "NotFound", format!("{} \"{name}\" not found", r.plural)))
        })
    }

    fn list<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>> {
        Box::pin(async move {
            let r = leak(r);
            let prefix = path(r, "", "").0;
            let state = self.state.lock();
            let found = state
                .objects
                .iter()
                .filter(|((p, ns, _), _)| *p == prefix && (namespace.is_empty() || ns == namespace));
            Ok(found.map(|(_, (_, v))| v.clone()).collect())
        })
    }

    fn watch(&self, r: ResourceName<'_>, wanted: Wanted) -> BoxStream<'static, Vec<WatchEvent>> {
        let r = leak(r);
        let (send, mut receive) = mpsc::channel(100_000);
        send.try_send(WatchEvent::Listing).unwrap();
        let mut state = self.state.lock();
        let prefix = path(r, "", "").0;
        for ((p, _, _), (_, value)) in &state.objects {
            if *p == prefix && wanted(&value.to_string()) {
                send.try_send(WatchEvent::Applied(json_of(value))).unwrap();
            }
        }
        send.try_send(WatchEvent::Synced).unwrap();
        state.watchers.entry(r).or_default().push((wanted, send));
        let batches = stream::poll_fn(move |cx| {
            let mut batch = Vec::new();
            let taken = ready!(receive.poll_recv_many(cx, &mut batch, usize::MAX));
            Poll::Ready((taken > 0).then_some(batch))
        });
        batches.boxed()
    }

    fn create<'a>(
        &'a self,
        r: ResourceName<'a>,
        object: Value,
    ) -> BoxFuture<'a, Result<bytes::Bytes, ApiError>> {
        Box::pin(async move {
            let r = leak(r);
            self.admit(r, owner(&object), "").await;
            self.spend()?;
            Ok(self.insert(r, object)?.to_string().into())
        })
    }

    fn update<'a>(
        &'a self,
        r: ResourceName<'a>,
        _: &'a str,
        object: &'a Value,
    ) -> BoxFuture<'a, Result<Arc<Value>, ApiError>> {
        Box::pin(async move {
            let r = leak(r);
            let (_, namespace, name) = id_of(r, object);
            self.admit(r, &namespace, &name).await;
            self.spend()?;
            let mut state = self.state.lock();
            let Some((_, old)) = state.objects.get(&path(r, &namespace, &name)).cloned() else {
                return Err(error(404, "NotFound", "not found"));
            };
            if object["metadata"]["resourceVersion"] != old["metadata"]["resourceVersion"] {
                return Err(error(409, "Conflict", "the object has been modified"));
            }
            Ok(state.store(r, &old, object.clone()))
        })
    }

    fn patch<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        subresource: &'a str,
        patch: &'a Value,
    ) -> BoxFuture<'a, Result<bytes::Bytes, ApiError>> {
        Box::pin(async move {
            let r = leak(r);
            self.admit(r, namespace, name).await;
            self.spend()?;
            let mut state = self.state.lock();
            let Some((_, old)) = state.objects.get(&path(r, namespace, name)).cloned() else {
                return Err(error(
                    404,
                    "NotFound",
                    format!("{} \"{name}\" not found", r.plural),
                ));
            };
            for precondition in ["resourceVersion", "uid"] {
                let wanted = &patch["metadata"][precondition];
                if !wanted.is_null() && *wanted != old["metadata"][precondition] {
                    return Err(error(409, "Conflict", format!("{precondition} differs")));
                }
            }
            let mut new = (*old).clone();
            merge(&mut new, patch);
            // A status write leaves the spec alone, and the other way round.
            if subresource == "status" {
                let status = new["status"].take();
                let annotations = new["metadata"]["annotations"].take();
                new = (*old).clone();
                new["status"] = status;
                if !annotations.is_null() {
                    new["metadata"]["annotations"] = annotations;
                }
            } else if r.plural != "events" {
                match old.get("status") {
                    Some(status) => new["status"] = status.clone(),
                    None => {
                        new.as_object_mut().map(|o| o.remove("status"));
                    }
                }
            }
            Ok(state.store(r, &old, new).to_string().into())
        })
    }

    fn delete<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let r = leak(r);
            self.admit(r, namespace, name).await;
            self.spend()?;
            self.state.lock().delete(r, namespace, name, options)
        })
    }

    /// Budgets are not modelled. A pod with the label `unevictable` is refused.
    fn evict<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        uid: &'a str,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let pods = resource_of::<k8s_openapi::api::core::v1::Pod>();
            if self.get(pods, namespace, name).await?["metadata"]["labels"]["unevictable"].is_string() {
                return Err(error(429, "TooManyRequests", "the budget is exhausted"));
            }
            let options = DeleteOptions {
                uid: Some(uid.into()),
                ..DeleteOptions::default()
            };
            self.delete(pods, namespace, name, &options).await
        })
    }

    /// No subresource but `status` is modelled.
    fn scale<'a>(
        &'a self,
        _: ResourceName<'a>,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Option<Value>, ApiError>> {
        Box::pin(async move { Ok(None) })
    }

    fn update_scale<'a>(
        &'a self,
        _: ResourceName<'a>,
        _: &'a str,
        _: &'a str,
        _: &'a Value,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { Err(error(404, "NotFound", "no resource has a scale subresource")) })
    }

    fn metrics<'a>(
        &'a self,
        group: &'a str,
        _: &'a [&'a str],
        _: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, Result<Value, ApiError>> {
        Box::pin(async move { Err(error(503, "ServiceUnavailable", format!("{group} is not served"))) })
    }

    /// Sleep is not modelled, because it depends on the real server's transactions and admission.
    fn workload(&self, namespace: &str, reference: &WorkloadRef) -> Option<Workload> {
        let kinds = self.kinds();
        let kind = kinds
            .iter()
            .find(|kind| kind.group == reference.group && kind.kind == reference.kind)?;
        let path = path(leak(kind.name()), namespace, &reference.name);
        let (_, object) = self.state.lock().objects.get(&path)?.clone();
        (object["metadata"]["uid"] == reference.uid).then_some(Workload {
            object,
            replicas: None,
            saved: None,
        })
    }

    fn commit_sleep<'a>(
        &'a self,
        _: &'a str,
        _: &'a Transition,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>> {
        Box::pin(async move { Err(error(503, "ServiceUnavailable", "no Service can sleep")) })
    }

    fn restore_abandoned<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { Ok(()) })
    }

    fn activity<'a>(&'a self, _: &'a str, _: &'a Questions) -> BoxFuture<'a, Result<Reports, ApiError>> {
        Box::pin(async move { Ok(Reports::new()) })
    }

    fn bind<'a>(&'a self, bindings: &'a [Binding]) -> BoxFuture<'a, Vec<Result<(), ApiError>>> {
        Box::pin(async move {
            let r = resource_of::<k8s_openapi::api::core::v1::Pod>();
            join_all(bindings.iter().map(|b| self.admit(r, &b.namespace, &b.name))).await;
            if let Err(error) = self.spend() {
                return bindings.iter().map(|_| Err(error.clone())).collect();
            }
            let mut state = self.state.lock();
            state.binds += 1;
            let bind = |b: &Binding| {
                let Some((_, old)) = state.objects.get(&path(r, &b.namespace, &b.name)).cloned() else {
                    return Err(error(404, "NotFound", "not found"));
                };
                if old["metadata"]["uid"] != b.uid.as_str() || old["spec"]["nodeName"].is_string() {
                    return Err(error(409, "Conflict", "the pod is bound already"));
                }
                let mut new = (*old).clone();
                new["spec"]["nodeName"] = json!(b.node);
                let scheduled = json!({"type": "PodScheduled", "status": "True"});
                new["status"]["conditions"] = json!([scheduled]);
                state.store(r, &old, new);
                Ok(())
            };
            bindings.iter().map(bind).collect()
        })
    }
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (key, value) in fields {
        if value.is_null() {
            target.as_object_mut().map(|o| o.remove(key));
        } else {
            merge(&mut target[key], value);
        }
    }
}

/// The kinds of the tests.
pub fn kinds() -> Vec<Arc<ResourceKind>> {
    let kind = |group: &str, plural: &str, kind: &str, namespaced| {
        Arc::new(ResourceKind {
            group: group.into(),
            version: "v1".into(),
            plural: plural.into(),
            kind: kind.into(),
            namespaced,
            is_custom: false,
            is_aggregated: false,
        })
    };
    vec![
        kind("", "pods", "Pod", true),
        kind("", "services", "Service", true),
        kind("", "endpoints", "Endpoints", true),
        kind("", "configmaps", "ConfigMap", true),
        kind("", "serviceaccounts", "ServiceAccount", true),
        kind("", "events", "Event", true),
        kind("", "nodes", "Node", false),
        kind("", "namespaces", "Namespace", false),
        kind("apps", "deployments", "Deployment", true),
        kind("apps", "replicasets", "ReplicaSet", true),
        kind("apps", "statefulsets", "StatefulSet", true),
        kind("apps", "daemonsets", "DaemonSet", true),
        kind("apps", "controllerrevisions", "ControllerRevision", true),
        kind("batch", "jobs", "Job", true),
        kind("batch", "cronjobs", "CronJob", true),
        kind("", "replicationcontrollers", "ReplicationController", true),
        kind("", "resourcequotas", "ResourceQuota", true),
        kind("", "persistentvolumeclaims", "PersistentVolumeClaim", true),
        kind("", "persistentvolumes", "PersistentVolume", false),
        kind("discovery.k8s.io", "endpointslices", "EndpointSlice", true),
        kind("coordination.k8s.io", "leases", "Lease", true),
        kind(skiff_gateway::GROUP, "gatewayclasses", "GatewayClass", false),
        kind(skiff_gateway::GROUP, "gateways", "Gateway", true),
        kind(skiff_gateway::GROUP, "httproutes", "HTTPRoute", true),
    ]
}

//! Applies Traefik's Middlewares to the Ingresses that name them. `skiff_protocol::ingress::traefik` decides
//! their effect.
//!
//! The watches start when the first served Ingress names a Middleware. The kind is a custom resource, so it
//! may not be installed.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::BoxStream};
use k8s_openapi::{
    NamespaceResourceScope, api::core::v1::Namespace, apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    runtime::watcher::{self, Event},
};
use serde::Deserialize;
use serde_json::Value;
use skiff_node_client::{items, retry};
use skiff_protocol::ingress::traefik::{self, Fault, GROUPS, Lookup, Middleware, PLURAL, Redirect, VERSION};
use skiff_support::Backoff;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::source::Source;
use crate::mirror::Store;

/// How long routes wait for the first lists, so that a restart of the agent does not close them for a moment.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait before asking again for a kind that the server does not offer, while an Ingress lacks a
/// Middleware.
const MISSING_DELAY: Duration = Duration::from_secs(5);
/// The wait before asking again for a kind that the server does not offer, while no Ingress lacks a
/// Middleware. Few clusters have both groups.
const UNUSED_DELAY: Duration = Duration::from_secs(600);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// A Middleware of the group with this index in [`GROUPS`].
#[derive(Clone, Debug, Deserialize)]
struct Object<const GROUP: usize> {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: Value,
}

impl<const GROUP: usize> Resource for Object<GROUP> {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        "Middleware".into()
    }

    fn group((): &()) -> Cow<'_, str> {
        GROUPS[GROUP].into()
    }

    fn version((): &()) -> Cow<'_, str> {
        VERSION.into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        PLURAL.into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The id, the namespace and the name of an object.
type Key = (String, String, String);

/// A kind on which the effect of an Ingress's Middlewares depends.
trait Input: items::Watched {
    /// The part of an object that matters besides its key.
    type Summary: PartialEq;

    fn key(&self) -> Key;

    fn summary(self) -> Self::Summary;
}

impl Input for Namespace {
    type Summary = ();

    fn key(&self) -> Key {
        let name = self.name_any();
        (traefik::namespace_id(&name), String::new(), name)
    }

    fn summary(self) {}
}

impl<const GROUP: usize> Input for Object<GROUP> {
    type Summary = Middleware;

    fn key(&self) -> Key {
        let namespace = self.namespace().unwrap_or_default();
        let name = self.name_any();
        (traefik::id(&namespace, &name), namespace, name)
    }

    fn summary(self) -> Middleware {
        Middleware::parse(&self.namespace().unwrap_or_default(), &self.spec)
    }
}

/// The Middlewares of one API group, or the namespaces.
struct Watch<K: Input> {
    events: BoxStream<'static, watcher::Result<Event<K>>>,
    /// Counts as listed also once the server has said that it does not offer the kind.
    store: Store<Key, K::Summary>,
    state: State,
    backoff: Backoff,
}

#[derive(Clone, Copy)]
enum State {
    Watching,
    /// The server has answered 404.
    NotOffered {
        since: Instant,
    },
    Failed {
        retry: Instant,
    },
}

impl<K: Input> Watch<K> {
    fn new(client: Client) -> Self {
        Self {
            events: items::watch(Api::all(client), watcher::Config::default()).boxed(),
            store: Store::new(),
            state: State::Watching,
            backoff: retry::backoff(MAX_RETRY_DELAY),
        }
    }

    /// Returns the name and the summary of each object with this id and namespace.
    fn with_id(&self, wanted: &str, scope: &str) -> impl Iterator<Item = (&str, &K::Summary)> {
        let start = (wanted.to_owned(), scope.to_owned(), String::new());
        self.store
            .objects
            .range(start..)
            .take_while(move |((id, namespace, _), _)| id == wanted && namespace == scope)
            .map(|((_, _, name), summary)| (name.as_str(), summary))
    }

    /// Returns when the objects have changed. Asks for a kind that is not offered every `delay`. Cancel-safe.
    async fn changed(&mut self, delay: Duration) {
        loop {
            match self.state {
                State::Watching => {}
                State::NotOffered { since } => sleep_until(since + delay).await,
                State::Failed { retry } => sleep_until(retry).await,
            }
            self.state = State::Watching;
            let has_changed = match self.events.next().await {
                Some(Ok(event)) => self.apply(event),
                Some(Err(error)) => self.fail(&error),
                None => std::future::pending().await,
            };
            if has_changed {
                return;
            }
        }
    }

    /// Applies an event, and returns whether the objects have changed.
    fn apply(&mut self, event: Event<K>) -> bool {
        if matches!(event, Event::InitDone) {
            self.backoff.reset();
        }
        self.store.apply(event, K::key, |object| Some(object.summary()))
    }

    /// Plans the next attempt, and returns whether the error is the first answer. Known objects stay: those
    /// of a deleted kind have been deleted one by one.
    fn fail(&mut self, error: &watcher::Error) -> bool {
        use watcher::Error::{InitialListFailed, WatchStartFailed};
        if let InitialListFailed(kube::Error::Api(status)) | WatchStartFailed(kube::Error::Api(status)) =
            error
            && status.code == 404
        {
            self.state = State::NotOffered {
                since: Instant::now(),
            };
            return !std::mem::replace(&mut self.store.is_listed, true);
        }
        warn!(%error, kind = %K::kind(&()), group = %K::group(&()), "watch for Middlewares failed; retrying");
        self.state = State::Failed {
            retry: Instant::now() + self.backoff.next_jittered(),
        };
        false
    }
}

struct Watches {
    current: Watch<Object<0>>,
    earlier: Watch<Object<1>>,
    /// Without them, no id is found outside an Ingress's own namespace.
    namespaces: Watch<Namespace>,
    /// Set until the first lists are overdue.
    deadline: Option<Instant>,
}

impl Watches {
    fn is_loading(&self) -> bool {
        self.deadline.is_some()
            && !(self.current.store.is_listed
                && self.earlier.store.is_listed
                && self.namespaces.store.is_listed)
    }
}

impl Lookup for Watches {
    fn find(&self, id: &str, namespace: &str) -> impl Iterator<Item = Middleware> {
        let both = self
            .current
            .with_id(id, namespace)
            .chain(self.earlier.with_id(id, namespace));
        both.map(|(_, middleware)| middleware.clone())
    }

    fn namespaces(&self, id: &str) -> impl Iterator<Item = &str> {
        self.namespaces.with_id(id, "").map(|(name, ())| name)
    }
}

/// An Ingress with the effect of its Middlewares. It is kept, because readers detect changes by pointer.
struct EffectiveIngress {
    input: Arc<Source>,
    effect: Result<Redirect, Fault>,
    output: Arc<Source>,
}

pub(super) struct Middlewares {
    client: Client,
    watches: Option<Box<Watches>>,
    /// The Ingresses that name Middlewares, by their uid.
    applied: BTreeMap<String, EffectiveIngress>,
    /// Whether any of those names a Middleware that does not exist.
    is_any_missing: bool,
}

impl Middlewares {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            watches: None,
            applied: BTreeMap::new(),
            is_any_missing: false,
        }
    }

    /// Returns when [`Self::update`] may have another result. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some(watches) = self.watches.as_deref_mut() else {
            return std::future::pending().await;
        };
        let delay = if self.is_any_missing {
            MISSING_DELAY
        } else {
            UNUSED_DELAY
        };
        let deadline = watches.deadline.unwrap_or_else(Instant::now);
        let is_loading = watches.is_loading();
        tokio::select! {
            () = watches.current.changed(delay) => {}
            () = watches.earlier.changed(delay) => {}
            () = watches.namespaces.changed(delay) => {}
            () = sleep_until(deadline), if is_loading => watches.deadline = None,
        }
    }

    /// Replaces each Ingress that names Middlewares by one that has their effect. Returns `None` while the
    /// first lists are awaited.
    pub fn update<'a>(&'a mut self, mut ingresses: Vec<&'a Arc<Source>>) -> Option<Vec<&'a Arc<Source>>> {
        let mut previous = std::mem::take(&mut self.applied);
        self.is_any_missing = false;
        for &input in &ingresses {
            let Some(named) = &input.middlewares else { continue };
            let watches = self.watches.get_or_insert_with(|| {
                Box::new(Watches {
                    current: Watch::new(self.client.clone()),
                    earlier: Watch::new(self.client.clone()),
                    namespaces: Watch::new(self.client.clone()),
                    deadline: Some(Instant::now() + LIST_TIMEOUT),
                })
            });
            if watches.is_loading() {
                return None;
            }
            let effect = traefik::resolve(&**watches, &input.namespace, &named.annotation);
            self.is_any_missing |= matches!(effect, Err(Fault::Missing(_) | Fault::MissingIn { .. }));
            let applied = match previous.remove(&input.uid) {
                Some(known) if Arc::ptr_eq(&known.input, input) && known.effect == effect => known,
                _ => EffectiveIngress {
                    input: Arc::clone(input),
                    output: Arc::new(input.with_middlewares(&effect)),
                    effect,
                },
            };
            self.applied.insert(input.uid.clone(), applied);
        }
        if !self.applied.is_empty() {
            for ingress in &mut ingresses {
                if let Some(applied) = self.applied.get(&ingress.uid) {
                    *ingress = &applied.output;
                }
            }
        }
        Some(ingresses)
    }
}

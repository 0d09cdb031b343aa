//! Watches the TLS Secrets that Ingresses name.

use std::collections::{BTreeMap, BTreeSet};

use futures::{
    StreamExt as _,
    stream::{self, AbortHandle, BoxStream, SelectAll},
};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api, Client,
    runtime::watcher::{self, Event},
};
use skiff_ingress::Certificate;

use super::certificate::NamedCertificate;

/// The state of one Secret.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Loaded {
    /// It does not exist, or has another type.
    Missing,
    Valid(NamedCertificate),
    /// It cannot be used. The certificate that it held before stays in service.
    Invalid {
        error: String,
        previous: Option<NamedCertificate>,
    },
}

impl Loaded {
    pub fn certificate(&self) -> Option<&NamedCertificate> {
        match self {
            Self::Missing => None,
            Self::Valid(certificate) => Some(certificate),
            Self::Invalid { previous, .. } => previous.as_ref(),
        }
    }

    fn parse(secret: &Secret, before: Option<&Self>) -> Self {
        let data = |key| {
            secret
                .data
                .as_ref()
                .and_then(|data| data.get(key))
                .map_or(&[][..], |bytes| &bytes.0)
        };
        match Certificate::from_pem(data("tls.crt"), data("tls.key")) {
            Ok(certificate) => Self::Valid(certificate.into()),
            Err(error) => Self::Invalid {
                error: crate::causes::chain(&error),
                previous: before.and_then(Self::certificate).cloned(),
            },
        }
    }
}

/// One watch per Secret, because a node may not list them.
pub(super) struct Secrets {
    client: Client,
    watches: BTreeMap<String, AbortHandle>,
    updates: SelectAll<BoxStream<'static, (String, Option<Secret>)>>,
    /// By `namespace/name`. One that is absent has not been read yet.
    pub loaded: BTreeMap<String, Loaded>,
}

impl Secrets {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            watches: BTreeMap::new(),
            updates: SelectAll::new(),
            loaded: BTreeMap::new(),
        }
    }

    /// Replaces the set of Secrets to watch.
    pub fn request(&mut self, wanted: BTreeSet<String>) {
        for (key, watch) in self.watches.extract_if(.., |key, _| !wanted.contains(key)) {
            watch.abort();
            self.loaded.remove(&key);
        }
        for key in wanted {
            if !self.watches.contains_key(&key) {
                let (updates, watch) = stream::abortable(follow(self.client.clone(), key.clone()));
                self.updates.push(updates.boxed());
                self.watches.insert(key, watch);
            }
        }
    }

    /// Whether every requested Secret has been read.
    pub fn is_complete(&self) -> bool {
        self.loaded.len() == self.watches.len()
    }

    /// Returns when a Secret has been read or has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some((key, secret)) = self.updates.next().await else {
            return std::future::pending().await;
        };
        let loaded = secret.map_or(Loaded::Missing, |secret| {
            Loaded::parse(&secret, self.loaded.get(&key))
        });
        self.loaded.insert(key, loaded);
    }
}

/// Yields each state of a Secret; `None` while it does not exist.
fn follow(client: Client, key: String) -> BoxStream<'static, (String, Option<Secret>)> {
    let (namespace, name) = key.split_once('/').unwrap_or_default();
    // The Node authorizer allows exactly this selector.
    let config = watcher::Config::default().fields(&format!("metadata.name={name},type=kubernetes.io/tls"));
    let events = crate::retry::watch(Api::<Secret>::namespaced(client, namespace), config);
    let mut listed = None;
    let states = events.filter_map(move |event| {
        let state = match event {
            Event::Init => {
                listed = None;
                None
            }
            Event::InitApply(secret) => {
                listed = Some(secret);
                None
            }
            Event::InitDone => Some(listed.take()),
            Event::Apply(secret) => Some(Some(secret)),
            Event::Delete(_) => Some(None),
        };
        std::future::ready(state.map(|state| (key.clone(), state)))
    });
    states.boxed()
}

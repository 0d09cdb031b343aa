//! The API requests behind a node's volumes.
//!
//! Pods that start together share the GETs of each ConfigMap and Secret. The node then follows their changes
//! on skiff's stream of mounted objects. With Kubernetes it reads each once a minute.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use anyhow::Result;
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use hyper::{Request, header::CONTENT_TYPE};
use parking_lot::Mutex;
use serde_json::Value;
use skiff_protocol::mounted_objects::{ABSENT, Kind, Object, PATH, Revision};
use tokio::{sync::Notify, time::sleep};

use crate::{
    client::{Client, RETRY_BACKOFF},
    node::ticks,
    objects,
    pod::Pod,
    watch::last_version,
};

const POLL_PERIOD: Duration = Duration::from_secs(60);
/// The agent's wait for further objects before it opens a stream for a new one.
const GATHER_DELAY: Duration = Duration::from_millis(50);

/// A ConfigMap or Secret that is mounted while this value exists.
#[derive(Default)]
pub struct Mount {
    /// When the last GET began, and the revision that it returned.
    read: tokio::sync::Mutex<Option<(Instant, Revision)>>,
}

impl Mount {
    /// Reads the object, unless a GET has begun since the call.
    async fn read(&self, client: &Client, object: &Object) {
        let asked = Instant::now();
        let mut read = self.read.lock().await;
        if read.is_some_and(|(begun, _)| begun >= asked) {
            return;
        }
        let begun = Instant::now();
        let plural = match object.kind {
            Kind::ConfigMap => "configmaps",
            Kind::Secret => "secrets",
        };
        let path = format!("/api/v1/namespaces/{}/{plural}/{}", object.namespace, object.name);
        let revision = client.get(&path).await.and_then(|body| last_version(&body));
        *read = Some((begun, revision.unwrap_or(ABSENT)));
    }
}

/// A node's mounted ConfigMaps and Secrets.
#[derive(Default)]
pub struct Volumes {
    mounts: Mutex<HashMap<Object, Weak<Mount>>>,
    added: Notify,
}

impl Volumes {
    /// Reads everything that the volumes of `pod` need, and requests its tokens.
    pub async fn set_up(&self, client: &Client, pod: &Pod) -> Vec<Arc<Mount>> {
        let namespace = &pod.metadata.namespace;
        let object = |kind, name: &str| Object {
            kind,
            namespace: namespace.clone(),
            name: name.to_owned(),
        };
        let mut mounts = Vec::new();
        let volumes =
            serde_json::from_str::<Vec<Value>>(pod.spec.volumes.as_ref().map_or("[]", |raw| raw.get()));
        for volume in volumes.unwrap_or_default() {
            let projected = volume["projected"]["sources"].as_array();
            for source in projected.map_or(std::slice::from_ref(&volume), Vec::as_slice) {
                if let Some(name) = source["configMap"]["name"].as_str() {
                    mounts.push(self.mount(client, object(Kind::ConfigMap, name)).await);
                }
                if let Some(name) = source["secret"]["secretName"]
                    .as_str()
                    .or(source["secret"]["name"].as_str())
                {
                    mounts.push(self.mount(client, object(Kind::Secret, name)).await);
                }
                if source["serviceAccountToken"].is_object() {
                    let account = &pod.spec.service_account_name;
                    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
                    client.create(&path, objects::token_request(pod)).await;
                }
            }
        }
        mounts
    }

    async fn mount(&self, client: &Client, object: Object) -> Arc<Mount> {
        let (mount, is_new) = {
            let mut mounts = self.mounts.lock();
            let slot = mounts.entry(object.clone()).or_default();
            let known = slot.upgrade();
            let is_new = known.is_none();
            let mount = known.unwrap_or_default();
            *slot = Arc::downgrade(&mount);
            (mount, is_new)
        };
        mount.read(client, &object).await;
        if is_new {
            self.added.notify_one();
        }
        mount
    }

    /// Returns the objects that pods still use, and forgets the others.
    fn in_use(&self) -> Vec<(Object, Arc<Mount>)> {
        let mut mounts = self.mounts.lock();
        mounts.retain(|_, mount| mount.strong_count() > 0);
        let upgrade = |(object, mount): (&Object, &Weak<Mount>)| Some((object.clone(), mount.upgrade()?));
        mounts.iter().filter_map(upgrade).collect()
    }

    /// Reads the mounted objects periodically. Never returns.
    pub async fn poll(&self, client: &Client) {
        let mut ticks = ticks(POLL_PERIOD);
        loop {
            ticks.tick().await;
            for (object, mount) in self.in_use() {
                mount.read(client, &object).await;
            }
        }
    }

    /// Keeps a stream open from the first mount on, and opens a new one for a new object. Never returns.
    pub async fn follow(&self, client: &Client) {
        let mut backoff = RETRY_BACKOFF;
        self.added.notified().await;
        loop {
            sleep(GATHER_DELAY).await;
            tokio::select! {
                () = self.added.notified() => backoff.reset(),
                ended = self.stream(client) => {
                    if let Err(error) = ended {
                        client.stats.error(PATH, &error);
                    }
                    sleep(backoff.next_jittered()).await;
                }
            }
        }
    }

    /// Opens a stream, and reads each object that it names.
    async fn stream(&self, client: &Client) -> Result<()> {
        let mut subscription = Vec::new();
        for (object, mount) in self.in_use() {
            subscription.extend(mount.read.lock().await.map(|(_, revision)| (object, revision)));
        }
        let request = Request::post(format!("{PATH}?watch=true")).header(CONTENT_TYPE, "application/json");
        let request = request.body(serde_json::to_vec(&subscription)?)?;
        let mut lines = client.agent.request_stream(request).await?.lines();
        while let Some(line) = lines.try_next().await? {
            for object in serde_json::from_str::<Vec<Object>>(&line)? {
                let mount = self.mounts.lock().get(&object).and_then(Weak::upgrade);
                if let Some(mount) = mount {
                    mount.read(client, &object).await;
                }
            }
        }
        Ok(())
    }
}

//! The API reads behind a node's volumes.
//!
//! Pods that start together share one GET of each ConfigMap and Secret. The node then reads each once a
//! minute, for as long as a pod uses it.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::Value;

use crate::{client::Client, node::ticks, objects, pod::Pod};

const REFRESH_PERIOD: Duration = Duration::from_secs(60);

/// A ConfigMap or Secret that is mounted while this value exists.
#[derive(Default)]
pub struct Mount {
    /// When the last GET for a starting pod ended.
    read: tokio::sync::Mutex<Option<Instant>>,
}

/// A node's mounted ConfigMaps and Secrets, by API path.
#[derive(Default)]
pub struct Volumes(Mutex<HashMap<String, Weak<Mount>>>);

impl Volumes {
    /// Reads everything that the volumes of `pod` need, and requests its tokens.
    pub async fn set_up(&self, client: &Client, pod: &Pod) -> Vec<Arc<Mount>> {
        let namespace = format!("/api/v1/namespaces/{}", pod.metadata.namespace);
        let mut mounts = Vec::new();
        let volumes =
            serde_json::from_str::<Vec<Value>>(pod.spec.volumes.as_ref().map_or("[]", |raw| raw.get()));
        for volume in volumes.unwrap_or_default() {
            let projected = volume["projected"]["sources"].as_array();
            for source in projected.map_or(std::slice::from_ref(&volume), Vec::as_slice) {
                if let Some(name) = source["configMap"]["name"].as_str() {
                    mounts.push(self.mount(client, format!("{namespace}/configmaps/{name}")).await);
                }
                if let Some(name) = source["secret"]["secretName"]
                    .as_str()
                    .or(source["secret"]["name"].as_str())
                {
                    mounts.push(self.mount(client, format!("{namespace}/secrets/{name}")).await);
                }
                if source["serviceAccountToken"].is_object() {
                    let path = format!(
                        "{namespace}/serviceaccounts/{}/token",
                        pod.spec.service_account_name
                    );
                    client.create(&path, objects::token_request(pod)).await;
                }
            }
        }
        mounts
    }

    async fn mount(&self, client: &Client, path: String) -> Arc<Mount> {
        let asked = Instant::now();
        let mount = {
            let mut mounts = self.0.lock();
            let slot = mounts.entry(path.clone()).or_default();
            let mount = slot.upgrade().unwrap_or_default();
            *slot = Arc::downgrade(&mount);
            mount
        };
        let mut read = mount.read.lock().await;
        if read.is_none_or(|read| read < asked) {
            client.get(&path).await;
            *read = Some(Instant::now());
        }
        drop(read);
        mount
    }

    /// Reads the mounted objects periodically. Never returns.
    pub async fn refresh(&self, client: &Client) {
        let mut ticks = ticks(REFRESH_PERIOD);
        loop {
            ticks.tick().await;
            let paths: Vec<String> = {
                let mut mounts = self.0.lock();
                mounts.retain(|_, mount| mount.strong_count() > 0);
                mounts.keys().cloned().collect()
            };
            for path in paths {
                client.get(&path).await;
            }
        }
    }
}

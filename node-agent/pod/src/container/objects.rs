//! Fetches the ConfigMaps and Secrets that a container's environment refers to.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::Api;
use parking_lot::Mutex;

/// An object could not be read from the API, and is not cached.
#[derive(Debug, thiserror::Error)]
#[error("get {name}")]
pub(crate) struct Error {
    name: String,
    source: Box<kube::Error>,
}

/// The ConfigMaps and Secrets that a pod's containers last used, so that they can restart while the API is
/// unavailable.
#[derive(Debug, Default)]
pub(crate) struct ObjectCache {
    pub(super) config_maps: Mutex<BTreeMap<String, Arc<ConfigMap>>>,
    pub(super) secrets: Mutex<BTreeMap<String, Arc<Secret>>>,
    /// Limits the environments that are built from them.
    pub(super) budget: crate::env::PodBudget,
}

/// The timeout for reading an object that is cached.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit of concurrent reads for one container, so that they do not queue ahead of the requests of other
/// pods.
const CONCURRENT_READS: usize = 6;

/// Fetches objects by name and omits the missing ones. If a read fails, the cached object is used. The
/// containers of a pod share one copy of an unchanged object.
pub(super) async fn fetch<K>(
    api: Api<K>,
    names: Vec<String>,
    cache: &Mutex<BTreeMap<String, Arc<K>>>,
) -> Result<BTreeMap<String, Arc<K>>, Error>
where
    K: Clone + PartialEq + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let started = tokio::time::Instant::now();
    let reads = futures::stream::iter(names).map(|name| {
        let api = api.clone();
        let timeout = if cache.lock().contains_key(&name) {
            REFRESH_TIMEOUT.saturating_sub(started.elapsed())
        } else {
            Duration::MAX
        };
        async move {
            let answer = tokio::time::timeout(timeout, api.get_opt(&name)).await;
            let late = |late: tokio::time::error::Elapsed| Err(kube::Error::Service(late.into()));
            let answer = answer.unwrap_or_else(late);
            (
                answer.map(|found| found.map(|object| share(cache, &name, object))),
                name,
            )
        }
    });
    let found: Vec<_> = reads.buffered(CONCURRENT_READS).collect().await;
    let mut map = BTreeMap::new();
    let mut cache = cache.lock();
    for (answer, name) in found {
        let object = match answer {
            Ok(None) => {
                cache.remove(&name);
                continue;
            }
            Ok(Some(object)) => object,
            Err(error) => {
                let failed = || Error {
                    name: name.clone(),
                    source: Box::new(error),
                };
                cache.get(&name).cloned().ok_or_else(failed)?
            }
        };
        map.insert(name, object);
    }
    Ok(map)
}

/// Returns the cached copy of an object, which replaces a different one.
fn share<K: PartialEq>(cache: &Mutex<BTreeMap<String, Arc<K>>>, name: &str, object: K) -> Arc<K> {
    let mut cache = cache.lock();
    if let Some(known) = cache.get(name)
        && **known == object
    {
        return Arc::clone(known);
    }
    let object = Arc::new(object);
    cache.insert(name.to_owned(), Arc::clone(&object));
    object
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use serde_json::json;

    use super::*;

    /// A pseudo status code: the API accepts the request and never answers.
    const SILENT: u16 = 0;

    #[tokio::test(start_paused = true)]
    async fn what_a_container_had_before_counts_while_the_api_does_not_answer() {
        let code = Arc::new(AtomicU16::new(503));
        let answers = Arc::clone(&code);
        let answer = move |_: http::Request<kube::client::Body>| {
            let code = answers.load(Ordering::Relaxed);
            let reason = if code == 404 { "NotFound" } else { "" };
            let body = match code {
                200 => json!({"metadata": {"name": "m"}, "data": {"key": "value"}}),
                _ => {
                    json!({"kind": "Status", "status": "Failure", "message": "", "reason": reason, "code": code})
                }
            };
            let answer = http::Response::builder().status(code);
            let answer = answer.body(kube::client::Body::from(body.to_string().into_bytes()));
            async move {
                if code == SILENT {
                    std::future::pending::<()>().await;
                }
                answer
            }
        };
        let client = kube::Client::new(tower::service_fn(answer), "default");
        let cache = ObjectCache::default().config_maps;
        let get = async |now: u16| {
            code.store(now, Ordering::Relaxed);
            let api: Api<ConfigMap> = Api::namespaced(client.clone(), "n");
            let found = fetch(api, vec!["m".to_owned()], &cache).await;
            found.map(|map| map.contains_key("m"))
        };
        assert!(get(503).await.is_err());
        assert_eq!(get(200).await.ok(), Some(true));
        let first = Arc::clone(&cache.lock()["m"]);
        assert_eq!(get(200).await.ok(), Some(true));
        assert!(Arc::ptr_eq(&first, &cache.lock()["m"]));
        assert_eq!(get(503).await.ok(), Some(true));
        assert_eq!(get(SILENT).await.ok(), Some(true));
        assert_eq!(get(404).await.ok(), Some(false));
        assert!(get(503).await.is_err());
    }
}

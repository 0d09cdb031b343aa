//! A local copy of all objects of one kind.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use futures::{StreamExt as _, stream::BoxStream};
use http::{Request, StatusCode};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    client::Body,
    runtime::watcher::{self, Event},
};
use serde::de::DeserializeOwned;
use tracing::info;

/// The longest wait before asking again for a kind that the server does not offer. With jitter, the mean is
/// 30 s.
const UNAVAILABLE_DELAY: Duration = Duration::from_secs(40);

/// Holds a summary `V` of each object, by `namespace/name` or by name. The watch starts at the first call of
/// [`Self::changed`].
pub(super) struct Mirror<K, V> {
    events: BoxStream<'static, Event<K>>,
    summarize: fn(K) -> V,
    listing: BTreeMap<String, V>,
    /// `None` until the first list is complete.
    pub objects: Option<BTreeMap<String, V>>,
}

impl<K, V: PartialEq> Mirror<K, V>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    pub fn new(client: Client, summarize: fn(K) -> V) -> Self {
        Self {
            events: skiff_node_client::retry::watch(
                Api::all(waiting_client(client)),
                watcher::Config::default(),
            ),
            summarize,
            listing: BTreeMap::new(),
            objects: None,
        }
    }

    /// Returns when a summary has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        while let Some(event) = self.events.next().await {
            if self.apply(event) {
                return;
            }
        }
        std::future::pending().await
    }

    fn apply(&mut self, event: Event<K>) -> bool {
        let key = |object: &K| match object.namespace() {
            Some(namespace) => format!("{namespace}/{}", object.name_any()),
            None => object.name_any(),
        };
        match event {
            Event::Init => self.listing.clear(),
            Event::InitApply(object) => {
                self.listing.insert(key(&object), (self.summarize)(object));
            }
            Event::InitDone => {
                self.objects = Some(std::mem::take(&mut self.listing));
                return true;
            }
            Event::Apply(object) => {
                let key = key(&object);
                let objects = self.objects.get_or_insert_default();
                let new = (self.summarize)(object);
                // An equal summary is not replaced, because readers detect changes by pointer.
                if objects.get(&key) != Some(&new) {
                    objects.insert(key, new);
                    return true;
                }
            }
            Event::Delete(object) => {
                let objects = self.objects.get_or_insert_default();
                return objects.remove(&key(&object)).is_some();
            }
        }
        false
    }
}

/// Returns a client for lists and watches that waits out 403 and 404, the answers of a 0.1.0 server, instead
/// of failing.
fn waiting_client(client: Client) -> Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        let (head, _) = request.into_parts();
        async move {
            let mut is_logged = false;
            loop {
                let response = client
                    .send(Request::from_parts(head.clone(), Body::empty()))
                    .await?;
                let status = response.status();
                if !matches!(status, StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) {
                    return Ok::<_, kube::Error>(response);
                }
                drop(response);
                if !is_logged {
                    is_logged = true;
                    info!(%status, path = head.uri.path(), "the server does not offer Ingresses to this node; waiting for its upgrade");
                }
                tokio::time::sleep(skiff_support::backoff::jittered(UNAVAILABLE_DELAY)).await;
            }
        }
    });
    Client::new(service, "")
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::Response;
    use k8s_openapi::api::networking::v1::Ingress;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_kind_that_the_server_does_not_offer_is_asked_for_slowly() {
        let mut codes = [404, 403, 200].into_iter();
        let server = tower::service_fn(move |_: Request<Body>| {
            let list =
                br#"{"metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": "site"}}]}"#;
            let response = Response::builder().status(codes.next().unwrap());
            std::future::ready(Ok::<_, Infallible>(
                response.body(Body::from(list.to_vec())).unwrap(),
            ))
        });
        let mut mirror = Mirror::<Ingress, ()>::new(Client::new(server, ""), drop);
        let start = Instant::now();
        mirror.changed().await;
        assert!((40..=80).contains(&start.elapsed().as_secs()));
        assert!(mirror.objects.unwrap().contains_key("site"));
    }
}

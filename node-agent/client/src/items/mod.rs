//! Decodes the items of lists and watches one by one, so that an undecodable item fails nothing but itself.
//!
//! An undecodable item is reported, and its reader sees it as deleted. Where that would open access or remove
//! data, the reader gets a stand-in instead.

mod stand_in;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, fmt::Debug};

use futures::{Stream, TryStreamExt as _};
use http::{HeaderValue, Request};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{
    Api, Client, Resource,
    client::Body,
    core::DynamicResourceScope,
    runtime::watcher::{self, Event},
};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;
use skiff_formats::decode::{PLACEHOLDERS_HEADER, Undecodable};
use tracing::debug;

/// A kind that the agent can watch.
pub trait Watched: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static {}

impl<K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static> Watched for K {}

/// Lists and watches as kube's watcher does, but never fails because of an item. Objects have no
/// `managedFields`.
pub fn watch<K: Watched>(
    api: Api<K>,
    config: watcher::Config,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send {
    let namespace = api.namespace().map(str::to_owned);
    let client = api.into_client();
    let lister = match stand_in::for_kind(&K::kind(&())) {
        Some(_) => asking_for_placeholders(client.clone()),
        None => client.clone(),
    };
    let items: Api<Item<K>> = match namespace {
        Some(namespace) => Api::namespaced_with(lister, &namespace, &()),
        None => Api::all(lister),
    };
    watcher::watcher(items, config)
        .try_filter_map(move |event| std::future::ready(Ok(resolve(&client, event))))
}

/// Returns the event that the reader gets, if any.
fn resolve<K: Watched>(client: &Client, event: Event<Item<K>>) -> Option<Event<K>> {
    match event {
        Event::Init => Some(Event::Init),
        Event::InitDone => Some(Event::InitDone),
        // An undecodable object without a stand-in has been reported, and is left out of the list.
        Event::InitApply(item) => item.reported(client).ok().map(Event::InitApply),
        Event::Apply(item) => match item.reported(client) {
            Ok(object) => Some(Event::Apply(object)),
            Err(metadata) => Some(Event::Delete(bare(*metadata)?)),
        },
        Event::Delete(Item::Decoded(object)) => Some(Event::Delete(object)),
        Event::Delete(Item::Undecodable(item)) => Some(Event::Delete(bare(item.metadata)?)),
    }
}

/// Returns an object that has nothing but metadata.
fn bare<K: Watched>(metadata: ObjectMeta) -> Option<K> {
    let mut object = K::deserialize(&Value::Object(serde_json::Map::new())).ok()?;
    *object.meta_mut() = metadata;
    Some(object)
}

/// Returns a client whose lists include the objects that the server itself cannot read.
fn asking_for_placeholders(client: Client) -> Client {
    let service = tower::service_fn(move |mut request: Request<Body>| {
        let client = client.clone();
        request
            .headers_mut()
            .insert(PLACEHOLDERS_HEADER, HeaderValue::from_static("true"));
        async move { client.send(request).await }
    });
    Client::new(service, "")
}

/// An item of a list or a watch. Any JSON decodes as one.
#[derive(Clone, Debug)]
enum Item<K> {
    Decoded(K),
    Undecodable(Box<RawItem>),
}

#[derive(Clone, Debug)]
struct RawItem {
    /// The fields of the metadata that can be decoded.
    metadata: ObjectMeta,
    object: Value,
    cause: String,
}

impl<K: Watched> Item<K> {
    /// Returns the object. An undecodable one is reported, and yields its stand-in, or its metadata if it has
    /// none.
    fn reported(self, client: &Client) -> Result<K, Box<ObjectMeta>> {
        let item = match self {
            Self::Decoded(object) => return Ok(object),
            Self::Undecodable(item) => item,
        };
        let version = K::api_version(&());
        let kind = K::kind(&());
        Undecodable::new(&version, &kind, &item.object["metadata"], &item.cause)
            .report("kubelet", |event| create_event(client.clone(), event));
        let stand_in = stand_in::for_kind(&kind).and_then(|build| K::deserialize(&build(&item)).ok());
        stand_in.ok_or_else(|| Box::new(item.metadata))
    }
}

async fn create_event(client: Client, event: Value) {
    let namespace = event["metadata"]["namespace"].as_str().unwrap_or_default();
    let request = Request::post(format!("/api/v1/namespaces/{namespace}/events"))
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(event.to_string().into_bytes());
    if let Ok(request) = request
        && let Err(error) = client.request_text(request).await
    {
        debug!(%error, "write an event");
    }
}

impl<'de, K: Watched> Deserialize<'de> for Item<K> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let mut object = Value::deserialize(source)?;
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            // Managed fields are often the larger half of an object, and no part of the agent reads them.
            metadata.remove("managedFields");
        }
        Ok(match skiff_formats::decode::from_value(&mut object) {
            Ok(decoded) => Self::Decoded(decoded),
            Err(error) => Self::Undecodable(Box::new(RawItem {
                metadata: legible_metadata(&object["metadata"]),
                cause: error.to_string(),
                object,
            })),
        })
    }
}

/// Returns the fields of `metadata` that decode on their own, which therefore decode together too.
fn legible_metadata(metadata: &Value) -> ObjectMeta {
    let fields = metadata.as_object().into_iter().flatten();
    let legible: Value = fields
        .map(|(name, value)| (name.clone(), value.clone()))
        .filter(|field| ObjectMeta::deserialize(&Value::from_iter([field.clone()])).is_ok())
        .collect();
    ObjectMeta::deserialize(&legible).unwrap_or_default()
}

impl<K: Watched> Resource for Item<K> {
    type DynamicType = ();
    type Scope = DynamicResourceScope;

    fn kind(_: &()) -> Cow<'_, str> {
        K::kind(&())
    }

    fn group(_: &()) -> Cow<'_, str> {
        K::group(&())
    }

    fn version(_: &()) -> Cow<'_, str> {
        K::version(&())
    }

    fn plural(_: &()) -> Cow<'_, str> {
        K::plural(&())
    }

    fn meta(&self) -> &ObjectMeta {
        match self {
            Self::Decoded(object) => object.meta(),
            Self::Undecodable(item) => &item.metadata,
        }
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        match self {
            Self::Decoded(object) => object.meta_mut(),
            Self::Undecodable(item) => &mut item.metadata,
        }
    }
}

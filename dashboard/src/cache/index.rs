//! The index of the search across kinds. It keeps only names, labels and images.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use serde_json::Value;
use skiff_diagnosis::cache::{Kind, Kinds};

use crate::{
    api::{Api, Failure, JSON, PODS, url},
    object::{Object as _, plain},
};

const METADATA: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
const CONCURRENT_LISTS: usize = 4;
const PAGE_SIZE: usize = 250;
const MAX_PAGES: usize = 20;
const MAX_OBJECTS: usize = 50_000;
const MAX_TERM_CHARS: usize = 2048;

#[derive(Clone)]
pub struct Entry {
    pub kind: Arc<Kind>,
    pub namespace: String,
    pub name: String,
    /// Images and `key=value` labels, separated by spaces.
    pub terms: String,
}

#[derive(Clone, Default)]
pub struct Index {
    pub entries: Vec<Entry>,
    /// Plurals of the kinds that the user may not list.
    pub forbidden: Vec<String>,
    /// Plurals of the kinds that failed, or have too many objects.
    pub incomplete: Vec<String>,
}

impl Index {
    /// Lists the objects of one namespace, or for an empty one all objects, including cluster-scoped ones.
    pub(super) async fn fetch(api: Api, namespace: String) -> Result<Self, Failure> {
        let Kinds(mut kinds) = Kinds::fetch(api.clone()).await?;
        kinds.retain(|kind| {
            kind.is_stored && kind.name != "Event" && (kind.is_namespaced || namespace.is_empty())
        });
        let lists = stream::iter(kinds).map(|kind| async {
            let plural = kind.resource.plural.to_string();
            (plural, list(&api, Arc::new(kind), &namespace).await)
        });
        let mut lists = lists.buffered(CONCURRENT_LISTS);
        let mut index = Self::default();
        while let Some((plural, result)) = lists.next().await {
            let room = MAX_OBJECTS - index.entries.len();
            match result {
                Ok((entries, has_more)) => {
                    if has_more || entries.len() > room {
                        index.incomplete.push(plural);
                    }
                    index.entries.extend(entries.into_iter().take(room));
                }
                Err(Failure::Forbidden(_)) => index.forbidden.push(plural),
                Err(_) => index.incomplete.push(plural),
            }
        }
        Ok(index)
    }
}

/// Returns a kind's entries, and whether more pages remain.
async fn list(api: &Api, kind: Arc<Kind>, namespace: &str) -> Result<(Vec<Entry>, bool), Failure> {
    let resource = &kind.resource;
    let has_images = *resource == PODS || !(resource.group.is_empty() || resource.group.ends_with(".k8s.io"));
    let mut entries = Vec::new();
    let mut next = String::new();
    let limit = PAGE_SIZE.to_string();
    for _ in 0..MAX_PAGES {
        let path = url(
            &resource.collection(namespace),
            [("limit", &*limit), ("continue", &next)],
        );
        let page = api
            .get_as(&path, if has_images { JSON } else { METADATA })
            .await?;
        for object in page.items("items") {
            let mut terms = Vec::new();
            images(&object["spec"], &mut terms);
            terms.dedup();
            terms.extend(
                object
                    .entries("metadata.labels")
                    .map(|(key, value)| format!("{key}={}", plain(value))),
            );
            entries.push(Entry {
                kind: kind.clone(),
                namespace: object.namespace().into(),
                name: object.name().into(),
                terms: format!("{:.MAX_TERM_CHARS$}", terms.join(" ")),
            });
        }
        next = page.text("metadata.continue").into();
        if next.is_empty() {
            break;
        }
    }
    Ok((entries, !next.is_empty()))
}

/// Collects the fields named `image` at any depth, which also finds those of custom kinds.
fn images(value: &Value, found: &mut Vec<String>) {
    found.extend(value["image"].as_str().map(str::to_owned));
    match value {
        Value::Object(fields) => fields.values().for_each(|field| images(field, found)),
        Value::Array(items) => items.iter().for_each(|item| images(item, found)),
        _ => {}
    }
}

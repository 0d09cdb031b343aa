//! One list of every kind, of which little is kept. Watches of all kinds would cost too much.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use serde_json::Value;

use super::{Kind, Kinds, Representation};
use crate::{
    api::{Api, Failure, url},
    object::Object as _,
};

const CONCURRENT_LISTS: usize = 4;
const PAGE_SIZE: usize = 250;

/// The rules of a [`Survey`].
pub struct SurveyPlan<T> {
    /// Whether a kind is listed. Events never are.
    pub covers: fn(&Kind) -> bool,
    /// Whether more than the metadata of a kind's objects is needed.
    pub needs_content: fn(&Kind) -> bool,
    /// Returns the entry for an object, if it gets one.
    pub keep: fn(&Arc<Kind>, &Value) -> Option<T>,
    /// The most objects of one kind that are read.
    pub max_objects: usize,
    /// The most entries of all kinds.
    pub max_entries: usize,
}

/// The entries for the objects of all kinds.
#[derive(Clone)]
pub struct Survey<T> {
    /// The entries, by kind.
    pub entries: Vec<T>,
    /// Plurals of the kinds that the user may not list.
    pub forbidden: Vec<String>,
    /// Whether one of those kinds is a custom one.
    pub hides_custom_kind: bool,
    /// Plurals of the kinds that failed, or have too many objects.
    pub incomplete: Vec<String>,
}

impl<T> Default for Survey<T> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            forbidden: Vec::new(),
            hides_custom_kind: false,
            incomplete: Vec::new(),
        }
    }
}

impl<T: Send + 'static> SurveyPlan<T> {
    /// Lists the objects of one namespace, or for an empty one all objects, including cluster-scoped ones.
    ///
    /// # Errors
    /// Fails only if discovery does. The survey names the lists that failed.
    pub async fn fetch(&'static self, api: Api, namespace: String) -> Result<Survey<T>, Failure> {
        let Kinds(mut kinds) = Kinds::fetch(api.clone()).await?;
        kinds.retain(|kind| {
            let is_in_scope = kind.is_namespaced || namespace.is_empty();
            kind.is_stored && kind.name != "Event" && is_in_scope && (self.covers)(kind)
        });
        let lists = stream::iter(kinds).map(|kind| async {
            let plural = kind.resource.plural.to_string();
            let is_custom = kind.resource.is_custom();
            (
                plural,
                is_custom,
                self.list(&api, Arc::new(kind), &namespace).await,
            )
        });
        let mut lists = lists.buffered(CONCURRENT_LISTS);
        let mut survey = Survey::default();
        while let Some((plural, is_custom, result)) = lists.next().await {
            let room = self.max_entries - survey.entries.len();
            match result {
                Ok((entries, has_more)) => {
                    if has_more || entries.len() > room {
                        survey.incomplete.push(plural);
                    }
                    survey.entries.extend(entries.into_iter().take(room));
                }
                Err(Failure::Forbidden(_)) => {
                    survey.forbidden.push(plural);
                    survey.hides_custom_kind |= is_custom;
                }
                Err(_) => survey.incomplete.push(plural),
            }
        }
        Ok(survey)
    }

    /// Returns a kind's entries, and whether more pages remain.
    async fn list(&self, api: &Api, kind: Arc<Kind>, namespace: &str) -> Result<(Vec<T>, bool), Failure> {
        let representation = if (self.needs_content)(&kind) {
            Representation::Objects
        } else {
            Representation::Metadata
        };
        let mut entries = Vec::new();
        let mut next = String::new();
        let limit = PAGE_SIZE.to_string();
        for _ in 0..self.max_objects / PAGE_SIZE {
            let path = url(
                &kind.resource.collection(namespace),
                [("limit", &*limit), ("continue", &next)],
            );
            let page = api.get_as(&path, representation.for_list()).await?;
            for object in page.items("items") {
                entries.extend((self.keep)(&kind, object));
            }
            next = page.text("metadata.continue").into();
            if next.is_empty() || entries.len() > self.max_entries {
                break;
            }
        }
        Ok((entries, !next.is_empty()))
    }
}

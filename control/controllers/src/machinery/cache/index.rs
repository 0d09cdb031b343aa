//! The indexes of a cache: by controller, by node and by label.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use crate::machinery::{Key, Object, selector::Labels};

pub type Keys = BTreeSet<Arc<Key>>;

/// Keys by a term.
#[derive(Default)]
pub struct Index(HashMap<String, Keys>);

impl Index {
    pub fn get(&self, term: &str) -> Option<&Keys> {
        self.0.get(term)
    }

    pub fn terms(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Moves a key from its old terms to its new ones.
    fn replace(
        &mut self,
        key: &Arc<Key>,
        old: impl IntoIterator<Item = String>,
        new: impl IntoIterator<Item = String>,
    ) {
        for term in old {
            if let Some(keys) = self.0.get_mut(&term) {
                keys.remove(key);
                if keys.is_empty() {
                    self.0.remove(&term);
                }
            }
        }
        for term in new {
            self.0.entry(term).or_default().insert(key.clone());
        }
    }
}

pub struct Indexes<T> {
    /// Returns the node of an object, for `by_node`.
    pub node: fn(&T) -> Option<&str>,
    /// Returns the labels or the selector of an object, for `by_label`.
    pub labels: fn(&T) -> Option<&Labels>,
    /// By [`owner_term`].
    pub by_owner: Index,
    pub by_node: Index,
    /// By [`label_terms`].
    pub by_label: Index,
}

impl<T> Default for Indexes<T> {
    fn default() -> Self {
        Self {
            node: |_| None,
            labels: |_| None,
            by_owner: Index::default(),
            by_node: Index::default(),
            by_label: Index::default(),
        }
    }
}

impl<T: Object> Indexes<T> {
    /// Updates the indexes for a change of one object. Most changes touch no index.
    pub fn update(&mut self, key: &Arc<Key>, old: Option<&T>, new: Option<&T>) {
        let before = old.map(owner_term);
        let after = new.map(owner_term);
        if before != after {
            self.by_owner
                .replace(key, before.map(String::from), after.map(String::from));
        }
        let before = old.and_then(self.node);
        let after = new.and_then(self.node);
        if before != after {
            self.by_node
                .replace(key, before.map(str::to_owned), after.map(str::to_owned));
        }
        let before = old.and_then(self.labels);
        let after = new.and_then(self.labels);
        if before != after {
            let terms = |labels| label_terms(&key.namespace, labels);
            self.by_label.replace(
                key,
                before.into_iter().flat_map(terms),
                after.into_iter().flat_map(terms),
            );
        }
    }
}

/// Returns the UID of an object's controller, or `/namespace` if it has none.
pub fn owner_term<T: Object>(object: &T) -> Cow<'_, str> {
    match object.controller() {
        Some(owner) => owner.uid.as_str().into(),
        None => format!("/{}", object.namespace()).into(),
    }
}

/// Returns one term for each label.
pub fn label_terms(namespace: &str, labels: &Labels) -> impl Iterator<Item = String> {
    labels
        .iter()
        .map(move |(key, value)| format!("{namespace} {key}={value}"))
}

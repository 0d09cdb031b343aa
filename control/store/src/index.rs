//! A secondary index: the keys under one prefix, by terms found in their values. It is derived from the state
//! and never stored.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Bound,
};

use bytes::Bytes;

use crate::{Entry, Event, map::Map};

/// Defines the store's secondary index.
#[derive(Clone, Debug)]
pub struct IndexDefinition {
    /// Only keys with this prefix are indexed.
    pub prefix: Bytes,
    /// Returns the terms of a value. It runs for every write under the prefix, with the state locked, so it
    /// must be cheap.
    pub terms: fn(&[u8]) -> Vec<&[u8]>,
}

impl IndexDefinition {
    fn terms_of<'a>(&self, entry: &'a Entry) -> Vec<&'a [u8]> {
        if entry.key.starts_with(&self.prefix) {
            (self.terms)(&entry.value)
        } else {
            Vec::new()
        }
    }

    /// Returns the distinct terms of a key before and after a change.
    pub(crate) fn touched<'a>(&self, event: &'a Event) -> Vec<&'a [u8]> {
        let mut terms = self.terms_of(&event.entry);
        terms.extend(event.previous.iter().flat_map(|entry| self.terms_of(entry)));
        terms.sort_unstable();
        terms.dedup();
        terms
    }
}

/// The keys of each term.
pub(crate) struct Index {
    pub definition: IndexDefinition,
    keys: HashMap<Bytes, BTreeSet<Bytes>>,
}

impl Index {
    pub fn build(definition: IndexDefinition, map: &Map) -> Self {
        let prefix = definition.prefix.clone();
        let mut index = Self {
            definition,
            keys: HashMap::new(),
        };
        for entry in map
            .from(&prefix)
            .take_while(|entry| entry.key.starts_with(&prefix))
        {
            for term in index.definition.terms_of(&entry.to_entry()) {
                index.add(term, &entry.key);
            }
        }
        index
    }

    pub fn update(&mut self, event: &Event) {
        let before = event
            .previous
            .as_ref()
            .map(|entry| self.definition.terms_of(entry));
        let after = (!event.deleted).then(|| self.definition.terms_of(&event.entry));
        if before == after {
            return;
        }
        for term in before.into_iter().flatten() {
            if let Some(keys) = self.keys.get_mut(term) {
                keys.remove(&event.entry.key);
                if keys.is_empty() {
                    self.keys.remove(term);
                }
            }
        }
        for term in after.into_iter().flatten() {
            self.add(term, &event.entry.key);
        }
    }

    fn add(&mut self, term: &[u8], key: &Bytes) {
        // A copy: a slice would keep the whole value in memory.
        let keys = self.keys.entry(Bytes::copy_from_slice(term)).or_default();
        keys.insert(key.clone());
    }

    /// Returns the first key with this term that is within `start`.
    pub fn first_key(&self, term: &[u8], start: Bound<&Bytes>) -> Option<&Bytes> {
        self.keys
            .get(term)?
            .range::<Bytes, _>((start, Bound::Unbounded))
            .next()
    }

    /// Returns the keys with this term and prefix, in order.
    pub fn keys<'a>(&'a self, term: &[u8], prefix: &'a Bytes) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let keys = self.keys.get(term).into_iter();
        keys.flat_map(|keys| keys.range(prefix.clone()..))
            .take_while(|key| key.starts_with(prefix))
    }
}

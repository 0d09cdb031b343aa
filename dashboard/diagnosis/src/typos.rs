//! Guesses the pod that a Service's selector with a typing error means.
//!
//! No index finds similar values, so a selector that matches neither a pod nor a workload is compared with
//! each distinct combination of its keys' values in the namespace. Those are collected once.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use serde_json::{Value, json};

use crate::{
    cache::{Collection, Lookup},
    object::Object as _,
};

/// The values of some labels, and the last pod that has them.
struct Candidate {
    values: Vec<String>,
    pod: Arc<Value>,
}

#[derive(Default)]
pub struct SelectorTypos {
    /// The candidates in the order of their pods, by namespace and the selector's keys.
    candidates: HashMap<(String, Vec<String>), Vec<Candidate>>,
}

impl SelectorTypos {
    /// Returns the last of the pods whose labels are most like a Service's selector, if any are alike.
    pub fn meant_pod(&mut self, service: &Value, pods: &Collection) -> Option<&Value> {
        let name = service.name();
        let selector = || service.entries("spec.selector");
        let keys = selector().map(|(key, _)| key.clone()).collect();
        let wanted: Vec<_> = selector()
            .map(|(_, value)| value.as_str())
            .collect::<Option<_>>()?;
        let entry = self.candidates.entry((service.namespace().into(), keys));
        let candidates = entry.or_insert_with_key(|(namespace, keys)| candidates(pods, namespace, keys));
        let scored = candidates.iter().filter_map(|candidate| {
            let pairs = wanted.iter().zip(&candidate.values);
            let score: Option<usize> = pairs.map(|(wanted, found)| likeness(wanted, found, name)).sum();
            Some((score?, candidate))
        });
        let (_, best) = scored.max_by_key(|(score, _)| *score)?;
        Some(&best.pod)
    }
}

fn candidates(pods: &Collection, namespace: &str, keys: &[String]) -> Vec<Candidate> {
    let expressions = keys.iter().map(|key| json!({"key": key, "operator": "Exists"}));
    let has_keys = json!({"matchExpressions": Value::from_iter(expressions)});
    let pods = Vec::from_iter(pods.find(namespace, Lookup::SelectedBy(&has_keys)));
    let mut seen = HashSet::new();
    let mut candidates = Vec::new();
    for pod in pods.into_iter().rev() {
        let labels = pod.at("metadata.labels");
        let values = Vec::from_iter(keys.iter().filter_map(|key| labels[key].as_str()));
        if seen.insert(values.clone()) {
            candidates.push(Candidate {
                values: values.into_iter().map(Into::into).collect(),
                pod: pod.clone(),
            });
        }
    }
    candidates.reverse();
    candidates
}

/// Counts the bytes with which two values begin and end alike. These must be half of their length, unless
/// the value that was found is the Service's name.
fn likeness(wanted: &str, found: &str, service: &str) -> Option<usize> {
    let is_same = |(one, other): &(u8, u8)| one.eq_ignore_ascii_case(other);
    let start = wanted.bytes().zip(found.bytes()).take_while(is_same).count();
    let ends = wanted.bytes().rev().zip(found.bytes().rev());
    let common = start + ends.take_while(is_same).count();
    (common * 2 >= wanted.len().min(found.len()) || found == service).then_some(common)
}

//! Finds the objects of a collection by their labels, selectors and references, without a scan.
//!
//! An index files each object under *terms*, such as `app=web`. It only narrows the candidates, and
//! [`Lookup::matches`] decides. An index is built at its first use, and lasts until its collection changes.

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use serde_json::Value;
use skiff_protocol::selector::Operator;

use crate::object::{Object as _, plain, selects, service_selects};

/// The term of the selectors that require no label.
const ANY_LABELS: &str = "";

/// Describes the objects to find in a namespace.
#[derive(Clone, Copy)]
pub enum Lookup<'a> {
    /// Every object.
    All,
    /// The object of this name.
    Named(&'a str),
    /// The objects that have a label with this key and value.
    Labelled(&'a str, &'a str),
    /// The objects that this LabelSelector selects.
    SelectedBy(&'a Value),
    /// The pods that this Service selects.
    PodsBehind(&'a Value),
    /// The workloads whose pod template this Service selects.
    WorkloadsBehind(&'a Value),
    /// The NetworkPolicies or workloads that select a pod with these labels.
    Selecting(&'a Value),
    /// The objects that have an owner with this UID.
    OwnedBy(&'a str),
    /// The autoscalers whose target has this name.
    Scaling(&'a str),
    /// The events about the object with this UID.
    EventsAbout(&'a str),
    /// The PersistentVolumes of this class that are not bound.
    UnboundInClass(&'a str),
}

/// A condition that an object meets if it has one of these terms.
type Requirement = Vec<String>;

impl Lookup<'_> {
    pub(super) fn matches(self, object: &Value) -> bool {
        match self {
            Self::Labelled(key, value) => object.at("metadata.labels")[key] == value,
            Self::SelectedBy(selector) => selects(selector, object.at("metadata.labels")),
            Self::PodsBehind(service) => service_selects(service, object),
            Self::WorkloadsBehind(service) => service_selects(service, object.at("spec.template")),
            Self::Selecting(labels) => selects(pod_selector(object), labels),
            // The name or the term decides these.
            Self::All
            | Self::Named(_)
            | Self::OwnedBy(_)
            | Self::Scaling(_)
            | Self::EventsAbout(_)
            | Self::UnboundInClass(_) => true,
        }
    }

    /// Returns the field to search, and requirements that every match meets.
    fn plan(self) -> Option<(Field, Vec<Requirement>)> {
        let one = |term: &str| vec![vec![term.to_owned()]];
        let behind = |service: &Value| match map_requirements(service.at("spec.selector")) {
            // A Service without a selector selects nothing.
            none if none.is_empty() => vec![Requirement::new()],
            requirements => requirements,
        };
        Some(match self {
            Self::All | Self::Named(_) => return None,
            Self::Labelled(key, value) => (Field::Labels, vec![vec![label_term(key, value)]]),
            Self::SelectedBy(selector) => (Field::Labels, selector_requirements(selector)),
            Self::PodsBehind(service) => (Field::Labels, behind(service)),
            Self::WorkloadsBehind(service) => (Field::TemplateLabels, behind(service)),
            Self::Selecting(labels) => {
                let mut terms = label_terms(labels);
                terms.push(ANY_LABELS.into());
                (Field::PodSelector, vec![terms])
            }
            Self::OwnedBy(uid) => (Field::Owners, one(uid)),
            Self::Scaling(name) => (Field::ScaleTarget, one(name)),
            Self::EventsAbout(uid) => (Field::InvolvedObject, one(uid)),
            Self::UnboundInClass(class) => (Field::UnboundClass, one(class)),
        })
    }
}

/// The part of the objects that one index covers.
#[derive(Clone, Copy)]
enum Field {
    Labels,
    TemplateLabels,
    PodSelector,
    Owners,
    ScaleTarget,
    InvolvedObject,
    UnboundClass,
}

impl Field {
    const COUNT: usize = Self::UnboundClass as usize + 1;

    /// Returns the terms of each object.
    fn terms(self, objects: &[Arc<Value>]) -> Vec<Vec<String>> {
        let terms: fn(&Value) -> Vec<String> = match self {
            Self::PodSelector => return selector_terms(objects),
            Self::Labels => |object| label_terms(object.at("metadata.labels")),
            Self::TemplateLabels => |workload| label_terms(workload.at("spec.template.metadata.labels")),
            Self::Owners => |object| {
                let owners = object.items("metadata.ownerReferences").iter();
                owners.map(|owner| owner.text("uid").to_owned()).collect()
            },
            Self::ScaleTarget => |autoscaler| vec![autoscaler.text("spec.scaleTargetRef.name").into()],
            Self::InvolvedObject => |event| vec![event.text("involvedObject.uid").into()],
            Self::UnboundClass => |volume| match volume.text("status.phase") {
                "Bound" => Vec::new(),
                _ => vec![volume.text("spec.storageClassName").into()],
            },
        };
        objects.iter().map(|object| terms(object)).collect()
    }
}

fn pod_selector(object: &Value) -> &Value {
    let spec = &object["spec"];
    spec.get("podSelector").unwrap_or(&spec["selector"])
}

fn label_term(key: &str, value: &str) -> String {
    [key, value].join("=")
}

/// Returns each label's key, and its key with its value.
fn label_terms(labels: &Value) -> Vec<String> {
    let labels = labels.as_object().into_iter().flatten();
    labels
        .flat_map(|(key, value)| [key.clone(), label_term(key, &plain(value))])
        .collect()
}

fn map_requirements(labels: &Value) -> Vec<Requirement> {
    let labels = labels.as_object().into_iter().flatten();
    labels
        .map(|(key, value)| vec![label_term(key, &plain(value))])
        .collect()
}

/// Returns the requirements of a LabelSelector, except those that an object without labels meets.
fn selector_requirements(selector: &Value) -> Vec<Requirement> {
    let mut requirements = map_requirements(&selector["matchLabels"]);
    for expression in selector.items("matchExpressions") {
        let key = expression.text("key");
        let values = expression.items("values").iter();
        match Operator::from_label_selector(expression.text("operator")) {
            Some(Operator::In) => {
                requirements.push(values.map(|value| label_term(key, &plain(value))).collect());
            }
            Some(Operator::Exists) => requirements.push(vec![key.into()]),
            _ => {}
        }
    }
    requirements
}

/// Returns the terms of the rarest requirement of each object's selector. Under a label that all selectors
/// share, each would be a candidate for every pod.
fn selector_terms(objects: &[Arc<Value>]) -> Vec<Vec<String>> {
    let selectors = objects.iter().map(|object| pod_selector(object));
    let all = Vec::from_iter(selectors.map(selector_requirements));
    let mut uses = HashMap::<&String, usize>::new();
    for term in all.iter().flatten().flatten() {
        *uses.entry(term).or_default() += 1;
    }
    let terms = |requirements: &Vec<Requirement>| {
        let found = rarest(requirements, |term| uses[term]);
        found.cloned().unwrap_or_else(|| vec![ANY_LABELS.into()])
    };
    all.iter().map(terms).collect()
}

fn rarest(requirements: &[Requirement], count: impl Fn(&String) -> usize) -> Option<&Requirement> {
    requirements
        .iter()
        .min_by_key(|terms| terms.iter().map(&count).sum::<usize>())
}

struct Index {
    objects: Vec<Arc<Value>>,
    /// The ascending positions in `objects`, by namespace and term.
    positions: HashMap<String, HashMap<String, Vec<usize>>>,
}

impl Index {
    fn new(field: Field, objects: Vec<Arc<Value>>) -> Self {
        let mut positions = HashMap::<_, HashMap<_, Vec<_>>>::new();
        for (position, terms) in field.terms(&objects).into_iter().enumerate() {
            let namespace = objects[position].namespace();
            let by_term = positions.entry(namespace.to_owned()).or_default();
            for term in terms {
                let filed = by_term.entry(term).or_default();
                if filed.last() != Some(&position) {
                    filed.push(position);
                }
            }
        }
        Self { objects, positions }
    }

    fn filed_under(&self, namespace: &str, term: &str) -> &[usize] {
        let found = self.positions.get(namespace).and_then(|terms| terms.get(term));
        found.map_or(&[], Vec::as_slice)
    }

    fn meeting(&self, namespace: &str, requirement: &[String]) -> Cow<'_, [usize]> {
        if let [term] = requirement {
            return self.filed_under(namespace, term).into();
        }
        let filed = requirement.iter().map(|term| self.filed_under(namespace, term));
        let mut positions = Vec::from_iter(filed.flatten().copied());
        positions.sort_unstable();
        positions.dedup();
        positions.into()
    }
}

/// The indexes of one state of a collection.
#[derive(Default)]
pub(super) struct Indexes([OnceLock<Index>; Field::COUNT]);

impl Clone for Indexes {
    /// Returns no indexes, because a collection is cloned only to be changed.
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Indexes {
    /// Returns the objects that may match, in the order of `all`, or `None` if no index narrows the lookup.
    pub(super) fn candidates<'a>(
        &'a self,
        namespace: &str,
        lookup: Lookup,
        all: impl Iterator<Item = &'a Arc<Value>>,
    ) -> Option<Box<dyn Iterator<Item = &'a Arc<Value>> + 'a>> {
        let (field, requirements) = lookup.plan()?;
        let index = self.0[field as usize].get_or_init(|| Index::new(field, all.cloned().collect()));
        let requirement = rarest(&requirements, |term| index.filed_under(namespace, term).len())?;
        let positions = index.meeting(namespace, requirement);
        let places = 0..positions.len();
        Some(Box::new(places.map(move |at| &index.objects[positions[at]])))
    }
}

//! The `fieldsV1` of one manager, changed in place. An update touches few of its paths, so converting it to a
//! [`FieldSet`] and back would cost more than the rest of the tracking.

use serde_json::{Map, Value};

use super::set::{FieldSet, canonical_edge};

type Node = Map<String, Value>;

/// The key that marks a node with children as a member of the set. A node without children is always a
/// member.
const MARK: &str = ".";

/// A set of paths, with canonical edges and no needless mark.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Fields {
    root: Node,
    /// Whether the root itself is in the set. Only a client can mark the root, and the mark is not printed.
    has_root: bool,
}

impl From<FieldSet> for Fields {
    fn from(set: FieldSet) -> Self {
        let mut fields = Self::default();
        fields.add(set);
        fields
    }
}

impl Fields {
    /// Parses `fieldsV1`. Returns `None` if it is malformed.
    pub(super) fn parse(json: Value) -> Option<Self> {
        match json {
            Value::Object(root) if !root.contains_key(MARK) && is_normal(&root) => Some(Self {
                root,
                has_root: false,
            }),
            json => FieldSet::from_json(json.as_object()?).map(Self::from),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_root && self.root.is_empty()
    }

    pub(super) fn add(&mut self, set: FieldSet) {
        self.has_root |= set.member;
        add(&mut self.root, set);
    }

    pub(super) fn subtract(&mut self, set: &FieldSet) {
        self.has_root &= !set.member;
        subtract(&mut self.root, set);
    }

    pub(super) fn to_set(&self) -> FieldSet {
        FieldSet {
            member: self.has_root,
            ..FieldSet::from_json(&self.root).unwrap_or_default()
        }
    }

    pub(super) fn into_json(self) -> Value {
        self.root.into()
    }
}

fn is_normal(node: &Node) -> bool {
    node.iter().all(|(edge, child)| match child {
        Value::Object(child) if edge == MARK => child.is_empty() && node.len() > 1,
        Value::Object(child) => {
            canonical_edge(edge).is_some_and(|normal| normal == *edge) && is_normal(child)
        }
        _ => false,
    })
}

fn is_member(node: &Node) -> bool {
    node.is_empty() || node.contains_key(MARK)
}

/// Corrects the mark of a node whose children have changed.
fn set_member(node: &mut Node, is_member: bool) {
    let is_marked = node.contains_key(MARK);
    let needs_mark = is_member && node.len() > usize::from(is_marked);
    if needs_mark && !is_marked {
        node.insert(MARK.into(), Node::new().into());
    } else if is_marked && !needs_mark {
        node.remove(MARK);
    }
}

fn add(node: &mut Node, set: FieldSet) {
    for (edge, below) in set.children {
        let entry = node.entry(edge);
        let is_known = matches!(entry, serde_json::map::Entry::Occupied(_));
        if let Value::Object(child) = entry.or_insert(Node::new().into()) {
            let is_member = below.member || (is_known && is_member(child));
            add(child, below);
            set_member(child, is_member);
        }
    }
}

fn subtract(node: &mut Node, set: &FieldSet) {
    let remains = |child: &mut Value, below: &FieldSet| {
        child.as_object_mut().is_some_and(|child| {
            let is_member = !below.member && is_member(child);
            subtract(child, below);
            set_member(child, is_member);
            is_member || !child.is_empty()
        })
    };
    // Walk the smaller side: one large set may be subtracted from many small ones.
    if node.len() < set.children.len() {
        node.retain(|edge, child| set.children.get(edge).is_none_or(|below| remains(child, below)));
        return;
    }
    for (edge, below) in &set.children {
        if node.get_mut(edge).is_some_and(|child| !remains(child, below)) {
            node.remove(edge);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Well-formed `fieldsV1`, also in the spellings that only clients use.
    fn json() -> impl Strategy<Value = Value> {
        const EDGES: &[&str] = &[
            ".",
            "f:a",
            "f:b",
            r#"k:{"a":1}"#,
            r#"k:{"a": 1}"#,
            r#"k:{"\" ":1}"#,
        ];
        Just(Value::from(Node::new())).prop_recursive(3, 32, 4, |below| {
            prop::collection::vec((prop::sample::select(EDGES), below), 0..5).prop_map(Value::from_iter)
        })
    }

    proptest! {
        #[test]
        fn changes_in_place_agree_with_those_of_a_set(start in json(), more in json(), less in json()) {
            let [mut set, more, less] = [&start, &more, &less].map(|json| FieldSet::from_json(json.as_object().unwrap()).unwrap());
            let mut fields = Fields::parse(start).unwrap();
            set.union(&more);
            set.subtract(&less);
            fields.add(more);
            fields.subtract(&less);
            prop_assert!(is_normal(&fields.root));
            prop_assert_eq!(fields.is_empty(), set.is_empty());
            prop_assert_eq!(fields.to_set(), set);
        }
    }
}

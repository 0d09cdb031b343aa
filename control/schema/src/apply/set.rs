//! Sets of field paths, as `fieldsV1` has them: a tree whose edges are path elements.

use std::{borrow::Cow, collections::BTreeMap};

use serde_json::{Map, Value};

/// A set of paths below some node. An edge is named as on the wire: `f:name` (field or map key),
/// `k:{"name":"a"}` (item of a keyed list), `v:"a"` (item of a set), `i:0`.
///
/// Invariant: no child is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldSet {
    /// The node itself is in the set.
    pub(super) member: bool,
    pub(super) children: BTreeMap<String, FieldSet>,
}

impl FieldSet {
    pub(super) fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }

    /// Puts `child` under `edge`, which must be new; an empty child is left out.
    pub(super) fn push(&mut self, edge: String, child: FieldSet) {
        if !child.is_empty() {
            self.children.insert(edge, child);
        }
    }

    pub(super) fn union(&mut self, other: &FieldSet) {
        self.member |= other.member;
        for (edge, child) in &other.children {
            match self.children.get_mut(edge) {
                Some(mine) => mine.union(child),
                None => {
                    self.children.insert(edge.clone(), child.clone());
                }
            }
        }
    }

    pub(super) fn subtract(&mut self, other: &FieldSet) {
        self.member &= !other.member;
        // Walk the smaller side: one large set may be subtracted from many small ones.
        if self.children.len() < other.children.len() {
            self.children.retain(|edge, mine| {
                if let Some(child) = other.children.get(edge) {
                    mine.subtract(child);
                }
                !mine.is_empty()
            });
            return;
        }
        for (edge, child) in &other.children {
            if let Some(mine) = self.children.get_mut(edge) {
                mine.subtract(child);
                if mine.is_empty() {
                    self.children.remove(edge);
                }
            }
        }
    }

    pub(super) fn intersection(&self, other: &FieldSet) -> FieldSet {
        let mut both = FieldSet {
            member: self.member && other.member,
            children: BTreeMap::new(),
        };
        for (edge, child) in &self.children {
            if let Some(other) = other.children.get(edge) {
                both.push(edge.clone(), child.intersection(other));
            }
        }
        both
    }

    /// Removes a child with its subtree.
    pub(super) fn cut(&mut self, edge: &str) {
        self.children.remove(edge);
    }

    /// Removes the field at a dotted path with its subtree.
    pub(super) fn cut_path(&mut self, path: &str) {
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        if let Some((edge, mut child)) = self.children.remove_entry(&field_edge(name))
            && !rest.is_empty()
        {
            child.cut_path(rest);
            self.push(edge, child);
        }
    }

    /// Reads `fieldsV1`; `None`: malformed.
    pub(super) fn from_json(node: &Map<String, Value>) -> Option<FieldSet> {
        let mut set = FieldSet::default();
        for (edge, child) in node {
            if edge == "." {
                set.member = true;
                continue;
            }
            let mut below = FieldSet::from_json(child.as_object()?)?;
            below.member |= below.children.is_empty();
            set.push(canonical_edge(edge)?.into(), below);
        }
        Some(set)
    }

    /// The first `most` paths in the set as text, e.g. `.spec.containers[name="a"].image`.
    pub(super) fn paths(&self, most: usize) -> Vec<String> {
        fn walk(set: &FieldSet, at: &str, most: usize, paths: &mut Vec<String>) {
            if paths.len() >= most {
                return;
            }
            if set.member {
                paths.push(at.to_owned());
            }
            for (edge, child) in &set.children {
                walk(child, &extend_path(at, &print_edge(edge)), most, paths);
            }
        }
        let mut paths = Vec::new();
        walk(self, "", most, &mut paths);
        paths
    }
}

/// Normalizes the spelling of an edge. Nearly all edges were written by this code, but a client may send
/// other spellings.
pub(super) fn canonical_edge(edge: &str) -> Option<Cow<'_, str>> {
    if edge.starts_with("f:") {
        return Some(edge.into());
    }
    let (kind, rest) = edge.split_once(':')?;
    if (kind == "k" || kind == "v") && rest.contains([' ', '\n', '\t']) {
        let value = crate::parse_json(rest.as_bytes()).ok()?;
        return Some(Cow::Owned(match value {
            Value::Object(map) => key_edge(map.iter().map(|(name, value)| (name.as_str(), value))),
            value => format!("{kind}:{value}"),
        }));
    }
    matches!(kind, "k" | "v" | "i").then(|| edge.into())
}

/// The edge of a field or of a key of a map.
pub(super) fn field_edge(name: &str) -> String {
    ["f:", name].concat()
}

/// The edge of a keyed item; the keys come sorted.
pub(super) fn key_edge<'a>(keys: impl Iterator<Item = (&'a str, &'a Value)>) -> String {
    let mut edge = String::from("k:{");
    for (index, (name, value)) in keys.enumerate() {
        if index > 0 {
            edge.push(',');
        }
        push_text(&mut edge, name);
        edge.push(':');
        push_json(&mut edge, value);
    }
    edge.push('}');
    edge
}

/// Appends a scalar as JSON.
pub(super) fn push_json(edge: &mut String, value: &Value) {
    match value {
        Value::String(text) => push_text(edge, text),
        value => edge.push_str(&value.to_string()),
    }
}

fn push_text(edge: &mut String, text: &str) {
    if text
        .bytes()
        .any(|byte| byte < 0x20 || byte == b'"' || byte == b'\\')
    {
        edge.push_str(&Value::from(text).to_string());
    } else {
        edge.extend(["\"", text, "\""]);
    }
}

/// Appends a step to a path for a message. The length is limited, because a path is copied for everything
/// below it.
pub(super) fn extend_path(path: &str, step: &str) -> String {
    const MAX_PATH_BYTES: usize = 1024;
    let room = MAX_PATH_BYTES.saturating_sub(path.len());
    [path, &step[..step.floor_char_boundary(room)]].concat()
}

/// An edge as conflicts print it.
pub(super) fn print_edge(edge: &str) -> String {
    let (kind, rest) = edge.split_once(':').unwrap_or(("f", edge));
    match kind {
        "f" => format!(".{rest}"),
        "v" => format!("[={rest}]"),
        "k" => {
            let keys = crate::parse_json(rest.as_bytes()).unwrap_or_default();
            let keys: Vec<String> = keys
                .as_object()
                .into_iter()
                .flatten()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            format!("[{}]", keys.join(","))
        }
        _ => format!("[{rest}]"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::fields::Fields, *};

    fn parse(json: &Value) -> Option<FieldSet> {
        FieldSet::from_json(json.as_object()?)
    }

    #[test]
    fn field_sets_survive_the_wire() {
        let json = json!({"f:metadata": {"f:labels": {".": {}, "f:app": {}}, "f:finalizers": {"v:\"a\"": {}}},
            "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:image": {}, "f:ports": {
                "k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {}}}}}});
        let set = parse(&json).unwrap();
        assert_eq!(Fields::from(set.clone()).into_json(), json);
        assert_eq!(
            set.paths(usize::MAX),
            [
                ".metadata.finalizers[=\"a\"]",
                ".metadata.labels",
                ".metadata.labels.app",
                ".spec.containers[name=\"c\"]",
                ".spec.containers[name=\"c\"].image",
                ".spec.containers[name=\"c\"].ports[containerPort=80,protocol=\"TCP\"]",
            ]
        );
    }

    #[test]
    fn spaces_in_keys_do_not_make_another_field() {
        let spaced = json!({"k:{\"protocol\": \"TCP\", \"port\": 80}": {}});
        let plain = json!({"k:{\"port\":80,\"protocol\":\"TCP\"}": {}});
        assert_eq!(parse(&spaced), parse(&plain));
    }

    #[test]
    fn subtracting_a_path_keeps_what_is_below_it() {
        let mut set = parse(&json!({"f:a": {".": {}, "f:b": {}}})).unwrap();
        set.subtract(&parse(&json!({"f:a": {}})).unwrap());
        assert_eq!(Fields::from(set.clone()).into_json(), json!({"f:a": {"f:b": {}}}));
        set.subtract(&parse(&json!({"f:a": {"f:b": {}}})).unwrap());
        assert!(set.is_empty());
    }
}

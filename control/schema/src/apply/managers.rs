//! The entries of `metadata.managedFields`: each manager's fields and timestamp.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::{fields::Fields, set::FieldSet};
use crate::Writer;

/// More entries of operation Update than this are folded into [`OLD_UPDATES`].
const MAX_UPDATE_ENTRIES: usize = 10;
const OLD_UPDATES: &str = "ancient-changes";

/// The operation of an entry; its order is that of the entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Apply,
    Update,
}

/// One entry.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) manager: String,
    pub(super) operation: Operation,
    pub(super) api_version: String,
    pub(super) subresource: String,
    pub(super) time: Option<String>,
    pub(super) set: Fields,
}

impl Entry {
    pub(super) fn new(writer: &Writer<'_>, operation: Operation, set: FieldSet) -> Entry {
        let manager = if writer.manager.is_empty() {
            "unknown"
        } else {
            writer.manager
        };
        Entry {
            manager: manager.to_owned(),
            operation,
            api_version: writer.api_version.to_owned(),
            subresource: writer.subresource.to_owned(),
            time: Some(writer.time.to_owned()),
            set: set.into(),
        }
    }

    /// Identifies the owner. The API version does not distinguish appliers.
    fn identity(&self) -> (&str, &str, Option<&str>) {
        let version = (self.operation == Operation::Update).then_some(&*self.api_version);
        (&self.manager, &self.subresource, version)
    }

    pub(super) fn same_owner(&self, other: &Entry) -> bool {
        self.identity() == other.identity()
    }

    /// Whether the entry's API version may belong to the same kind as `api_version`. Only Events are in two
    /// groups, and `extensions` is the former group of several kinds.
    pub(super) fn is_convertible_to(&self, api_version: &str) -> bool {
        let [own, other] = [&*self.api_version, api_version].map(|version| match version.split_once('/') {
            None | Some(("events.k8s.io", _)) => "",
            Some((group, _)) => group,
        });
        // The core group has only ever had one version.
        let is_known = self.api_version == "v1" || self.api_version.contains('/');
        is_known && (own == other || own == "extensions")
    }

    /// The owner as conflicts name it: `"kubectl" using apps/v1`.
    pub(super) fn owner(&self) -> String {
        let mut text = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            text += &format!(" with subresource {:?}", self.subresource);
        }
        if self.operation == Operation::Update {
            text += &format!(" using {}", self.api_version);
        }
        text
    }

    fn parse(mut value: Value) -> Option<Entry> {
        let set = match value.get_mut("fieldsV1").map(Value::take) {
            None | Some(Value::Null) => Fields::default(),
            Some(fields) => Fields::parse(fields)?,
        };
        let text = |name: &str| value.get(name).and_then(Value::as_str);
        let operation = match text("operation")? {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        text("fieldsType").filter(|name| *name == "FieldsV1")?;
        Some(Entry {
            manager: text("manager").unwrap_or_default().to_owned(),
            operation,
            api_version: text("apiVersion")?.to_owned(),
            subresource: text("subresource").unwrap_or_default().to_owned(),
            time: text("time").map(str::to_owned),
            set,
        })
    }

    fn print(mut self) -> Value {
        let fields = std::mem::take(&mut self.set).into_json();
        self.print_with(fields)
    }

    /// Serializes the entry with these `fieldsV1` instead of its set.
    pub(super) fn print_with(self, fields: Value) -> Value {
        let mut entry = Map::new();
        let mut put = |name: &str, text: String| entry.insert(name.to_owned(), Value::String(text));
        put("manager", self.manager);
        let operation = match self.operation {
            Operation::Apply => "Apply",
            Operation::Update => "Update",
        };
        put("operation", operation.into());
        put("apiVersion", self.api_version);
        put("fieldsType", "FieldsV1".into());
        if let Some(time) = self.time {
            put("time", time);
        }
        if !self.subresource.is_empty() {
            put("subresource", self.subresource);
        }
        entry.insert("fieldsV1".into(), fields);
        Value::Object(entry)
    }

    /// Returns the sort key.
    fn rank(&self) -> impl Ord + '_ {
        (
            self.operation,
            &self.time,
            &self.manager,
            &self.api_version,
            &self.subresource,
        )
    }
}

/// Reads `managedFields`; `None`: malformed.
pub(super) fn parse(managed: Option<Value>) -> Option<Vec<Entry>> {
    match managed {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::Array(entries)) => entries
            .into_iter()
            .map(Entry::parse)
            .collect::<Option<_>>()
            .map(last_of_each_owner),
        Some(_) => None,
    }
}

/// Drops the entries whose owner has a later one. Source: `DecodeManagedFields` in Kubernetes.
fn last_of_each_owner(mut entries: Vec<Entry>) -> Vec<Entry> {
    if entries.len() > 1 {
        let mut seen = HashSet::new();
        let mut is_last: Vec<_> = entries
            .iter()
            .rev()
            .map(|entry| seen.insert(entry.identity()))
            .collect();
        entries.retain(|_| is_last.pop() == Some(true));
    }
    entries
}

/// A client asks for a reset with one empty entry.
pub(super) fn is_reset(managed: Option<&Value>) -> bool {
    managed
        .and_then(Value::as_array)
        .is_some_and(|entries| *entries == [Value::Object(Map::new())])
}

/// Subtracts `set` from every entry, and drops the entries that become empty.
pub(super) fn subtract_from_all(entries: &mut Vec<Entry>, set: &FieldSet) {
    for entry in entries.iter_mut() {
        entry.set.subtract(set);
    }
    entries.retain(|entry| !entry.set.is_empty());
}

/// Folds the oldest updates, per version, into one entry until there are few enough.
pub(super) fn cap(entries: &mut Vec<Entry>) {
    let mut updates: Vec<usize> = (0..entries.len())
        .filter(|at| entries[*at].operation == Operation::Update)
        .collect();
    let mut excess = updates.len().saturating_sub(MAX_UPDATE_ENTRIES);
    if excess == 0 {
        return;
    }
    updates.sort_by(|a, b| {
        (&entries[*a].time, &entries[*a].manager).cmp(&(&entries[*b].time, &entries[*b].manager))
    });
    let mut firsts = HashMap::new();
    let mut folded = HashSet::new();
    for at in updates {
        if excess == 0 {
            break;
        }
        let first = *firsts.entry(entries[at].api_version.clone()).or_insert(at);
        if first == at {
            continue;
        }
        let set = entries[at].set.to_set();
        let time = entries[at].time.clone();
        let bucket = &mut entries[first];
        bucket.set.add(set);
        bucket.time = time;
        bucket.manager = OLD_UPDATES.into();
        bucket.subresource.clear();
        folded.insert(at);
        excess -= 1;
    }
    let mut at = 0;
    entries.retain(|_| {
        at += 1;
        !folded.contains(&(at - 1))
    });
}

/// Serializes `managedFields`, appliers first, then by time. `None` if no field has an owner.
pub(super) fn print(mut entries: Vec<Entry>) -> Option<Value> {
    entries.sort_by(|a, b| a.rank().cmp(&b.rank()));
    (!entries.is_empty()).then(|| Value::Array(entries.into_iter().map(Entry::print).collect()))
}

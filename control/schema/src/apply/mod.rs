//! Server-side apply and the tracking of field owners.
//!
//! An object's `metadata.managedFields` lists the fields that each manager has set. [`apply`] merges a
//! configuration into the object, removes the fields that the manager no longer applies, and refuses to
//! change those of other managers. [`track`] assigns the fields that any other write changes to its writer.
//!
//! Source: "Server-Side Apply" in the Kubernetes documentation.

mod compare;
mod configuration;
mod fields;
mod managers;
mod set;
mod topology;
mod walk;

use serde_json::Value;

use crate::{FieldConflict, Layout, PatchError, Writer};
use compare::{compare, created_fields};
pub use configuration::merge_configuration;
use managers::{Entry, Operation};
use set::FieldSet;
use topology::Shape;
use walk::EmptyMember;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The manager whose annotation of client-side apply is honoured and kept up to date.
const KUBECTL: &str = "kubectl";
/// The owner of the existing fields at the first apply to an object without managed fields.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// The most conflicts that are reported of one apply.
const MAX_CONFLICTS: usize = 1000;

/// Fields of `metadata` that never have an owner.
const UNOWNED_METADATA: &[&str] = &[
    "f:clusterName",
    "f:creationTimestamp",
    "f:generation",
    "f:managedFields",
    "f:name",
    "f:namespace",
    "f:resourceVersion",
    "f:selfLink",
    "f:uid",
];

/// Server-side apply. `live` is the stored object (`None`: it will be created), `applied` the configuration.
/// Returns the merged object with `metadata.managedFields` brought up to date; an apply that changes nothing
/// returns an object equal to `live`, times included.
///
/// Which fields count depends on `writer.subresource`: none for `status` of the object itself, none for
/// `spec` of the sub-resource `status`; the caller resets what the sub-resource may not change.
///
/// # Errors
/// `Conflicts` when another manager owns a field that would change and `force` is false; `Schema` for
/// duplicate keys, wrong types and undeclared fields; `BadRequest` for a configuration that carries
/// managedFields.
pub fn apply<'a>(
    live: Option<&Value>,
    applied: &Value,
    layout: impl Into<Layout<'a>>,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, PatchError> {
    let layout = layout.into();
    let scope = Scope::new(layout, writer);
    let shape = scope.shape;
    check(applied, shape)?;
    let (live, managed) = match live {
        Some(live) => {
            let mut live = live.clone();
            let managed = take_managed(&mut live);
            (Some(live), managed)
        }
        None => (None, None),
    };
    let live = live.as_ref();
    // As in Kubernetes, managed fields that do not decode count as empty.
    let mut entries = managers::parse(managed).unwrap_or_default();
    if entries.is_empty() && live.is_some() {
        let owned = scope.owned(compare(Some(&zero(layout)), live, shape).changed);
        if !owned.is_empty() {
            let before = Writer {
                manager: BEFORE_FIRST_APPLY,
                ..*writer
            };
            entries.push(Entry::new(&before, Operation::Update, owned));
        }
    }

    let named = scope.written(walk::field_set(applied, shape));
    let set = scope.owned(named.clone());
    let mut mine = Entry::new(writer, Operation::Apply, set);
    let last = entries
        .iter()
        .position(|entry| entry.same_owner(&mine))
        .map(|at| entries.remove(at));

    let mut merged = walk::merge(live, applied, shape);
    if let Some(last) = &last {
        let mut held = named;
        entries.iter().for_each(|entry| held.union(&entry.set.to_set()));
        merged = without_former(merged, &last.set.to_set(), &held, shape);
    }

    let delta = compare(live, Some(&merged), shape);
    let changed = scope.owned(delta.changed);
    let removed = scope.owned(delta.removed);

    if !force {
        refuse_conflicts(&entries, &changed, live, shape, writer)?;
    }
    managers::subtract_from_all(&mut entries, &changed);
    managers::subtract_from_all(&mut entries, &removed);
    if live == Some(&merged) {
        mine.time = last.and_then(|last| last.time);
    } else {
        let (typed, ty) = match layout {
            Layout::BuiltIn(ty) => (Some(&mut merged), ty),
            Layout::Custom(_) => (merged.get_mut("metadata"), crate::Type::object_meta()),
        };
        if let Some(typed) = typed
            && let Err(error) = crate::prune(typed, ty)
        {
            return Err(PatchError::Schema(format!(
                "failed to convert new object ({}) to proper version: {error}",
                identity(applied)
            )));
        }
    }
    if !mine.set.is_empty() {
        entries.push(mine);
    }
    put_managed(&mut merged, managers::print(entries));
    if writer.manager == KUBECTL {
        refresh_last_applied(&mut merged, applied);
    }
    Ok(merged)
}

/// Brings `metadata.managedFields` of `new` up to date after a plain create (`old` is `None`), update or
/// patch. A client that sends an empty `managedFields: [{}]` resets them; one that sends none keeps the
/// stored ones; through a sub-resource they can't be changed. An object whose managed fields were reset is
/// not tracked until it is applied to.
pub fn track<'a>(old: Option<&Value>, new: &mut Value, layout: impl Into<Layout<'a>>, writer: &Writer<'_>) {
    let layout = layout.into();
    let scope = Scope::new(layout, writer);
    let stored = old
        .and_then(|old| old.get("metadata"))
        .and_then(|metadata| metadata.get("managedFields"));
    let mut sent = take_managed(new);
    let is_reset = writer.subresource.is_empty() && managers::is_reset(sent.as_ref());
    if is_reset && old.is_some() {
        return;
    }
    // A patch, or a client that has read the object, sends an unchanged copy of the stored entries. That
    // counts as sending none.
    let copy = sent.take_if(|sent| Some(&*sent) == stored);
    let stored = || copy.or_else(|| stored.cloned());
    if is_reset || !writer.subresource.is_empty() {
        sent = None;
    }
    if old.is_none() && sent.is_none() && writer.subresource.is_empty() {
        let managed = managed_fields_of_new(writer, new, &zero(layout), scope);
        put_managed(new, managed);
        return;
    }
    let zero = old.is_none().then(|| zero(layout));
    let delta = compare(old.or(zero.as_ref()), Some(new), scope.shape);
    let changed = scope.owned(delta.changed);
    let removed = scope.owned(delta.removed);
    if sent.is_none() && changed.is_empty() && removed.is_empty() && old.is_some() {
        put_managed(new, stored());
        return;
    }
    let sent = sent
        .and_then(|sent| managers::parse(Some(sent)))
        .filter(|entries| !entries.is_empty());
    // Kubernetes fails to convert a custom object to another group, and then leaves the managed fields as
    // they were.
    if matches!(layout, Layout::Custom(_))
        && sent
            .iter()
            .flatten()
            .any(|entry| !entry.is_convertible_to(writer.api_version))
    {
        put_managed(new, stored());
        return;
    }
    // As in Kubernetes, managed fields that do not decode count as empty.
    let mut entries = sent.or_else(|| managers::parse(stored())).unwrap_or_default();
    if entries.is_empty() && old.is_some() {
        return;
    }
    entries.retain(|entry| entry.is_convertible_to(writer.api_version));
    let mut mine = Entry::new(writer, Operation::Update, FieldSet::default());
    if let Some(at) = entries.iter().position(|entry| entry.same_owner(&mine)) {
        let before = entries.remove(at);
        mine.set = before.set;
        if changed.is_empty() {
            mine.time = before.time;
        }
    }
    managers::subtract_from_all(&mut entries, &changed);
    managers::subtract_from_all(&mut entries, &removed);
    mine.set.subtract(&removed);
    mine.set.add(changed);
    if !mine.set.is_empty() {
        entries.push(mine);
    }
    managers::cap(&mut entries);
    put_managed(new, managers::print(entries));
}

/// Returns the `managedFields` of a new object, whose writer owns every ownable field. A comparison with
/// `zero` gives the same at several times the cost.
fn managed_fields_of_new(
    writer: &Writer<'_>,
    object: &Value,
    zero: &Value,
    scope: Scope<'_>,
) -> Option<Value> {
    let shape = scope.shape;
    let is_left_out = |name: &str| {
        ["apiVersion", "kind", "metadata"].contains(&name)
            || scope.foreign == Some(name)
            || scope.ignored.contains(&name)
    };
    let members = object.as_object()?.iter();
    let mut fields = created_fields(members.filter(|(name, _)| !is_left_out(name)), zero, shape);
    if let Some(Value::Object(metadata)) = object.get("metadata") {
        let (shape, _) = shape.member("metadata");
        let is_unowned = |name: &str| UNOWNED_METADATA.iter().any(|edge| edge[2..] == *name);
        let owned = created_fields(
            metadata.iter().filter(|(name, _)| !is_unowned(name)),
            &Value::Null,
            shape,
        );
        if !owned.is_empty() {
            fields.insert("f:metadata".into(), Value::Object(owned));
        }
    }
    let entry = Entry::new(writer, Operation::Update, FieldSet::default());
    (!fields.is_empty()).then(|| Value::Array(vec![entry.print_with(Value::Object(fields))]))
}

/// Refuses a configuration that can't be merged.
fn check(applied: &Value, shape: Shape<'_>) -> Result<(), PatchError> {
    let metadata = applied.get("metadata");
    let managed = metadata.and_then(|metadata| metadata.get("managedFields"));
    if managed.is_some_and(Value::is_array) {
        return Err(PatchError::BadRequest(
            "metadata.managedFields must be nil".into(),
        ));
    }
    let faults = walk::faults(applied, shape);
    let faults = match faults.as_slice() {
        [] => return Ok(()),
        [fault] => fault.clone(),
        many => format!("errors:\n  {}", many.join("\n  ")),
    };
    Err(PatchError::Schema(format!(
        "failed to create typed patch object ({}): {faults}",
        identity(applied)
    )))
}

/// Names a configuration in an error: `default/web; apps/v1, Kind=Deployment`.
fn identity(applied: &Value) -> String {
    let [namespace, name, api_version, kind] =
        ["/metadata/namespace", "/metadata/name", "/apiVersion", "/kind"].map(|pointer| {
            applied
                .pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
        });
    let slash = if api_version.contains('/') { "" } else { "/" };
    format!("{namespace}/{name}; {slash}{api_version}, Kind={kind}")
}

/// The schema of an object, and the part of it that a write leaves to another subresource.
#[derive(Clone, Copy)]
struct Scope<'a> {
    shape: Shape<'a>,
    foreign: Option<&'static str>,
    ignored: &'a [&'a str],
}

impl<'a> Scope<'a> {
    fn new(layout: Layout<'a>, writer: &Writer<'a>) -> Self {
        let foreign = match (writer.subresource, layout) {
            ("status", _) => Some("spec"),
            ("approval" | "ephemeralcontainers" | "resize" | "scale", _) => None,
            (_, Layout::Custom(schema)) if !schema.has_status => None,
            _ => Some("status"),
        };
        Self {
            shape: layout.into(),
            foreign,
            ignored: writer.ignored,
        }
    }

    /// `set` without the fields that this write does not reach.
    fn written(self, mut set: FieldSet) -> FieldSet {
        for path in self.foreign.iter().chain(self.ignored) {
            set.cut_path(path);
        }
        set
    }

    /// Returns the [`written`](Self::written) fields of a set, without those that have no owner.
    fn owned(self, set: FieldSet) -> FieldSet {
        let mut set = self.written(set);
        set.member = false;
        set.cut("f:apiVersion");
        set.cut("f:kind");
        if let Some(metadata) = set.children.get_mut("f:metadata") {
            metadata.member = false;
            UNOWNED_METADATA.iter().for_each(|edge| metadata.cut(edge));
            if metadata.is_empty() {
                set.cut("f:metadata");
            }
        }
        set
    }
}

/// Removes from `merged` the fields that are in `last` but not in `held`: those that this manager no longer
/// applies and no other manager owns.
fn without_former(merged: Value, last: &FieldSet, held: &FieldSet, shape: Shape<'_>) -> Value {
    let all = |value: &Value| walk::with_named_fields(&walk::field_set(value, shape), shape);
    let left = |value: Option<Value>| value.unwrap_or_else(|| Value::Object(serde_json::Map::new()));
    let last = walk::with_named_fields(last, shape);
    let held = walk::with_named_fields(held, shape);
    let everything = all(&merged);
    // This removes all previously applied fields, then restores the fields that have an owner, and then those
    // that were never applied but were removed with a parent.
    let bare = left(walk::remove(&merged, &last, shape, EmptyMember::Null));
    let mut unowned = everything.clone();
    unowned.subtract(&all(&bare));
    unowned.subtract(&held);
    let owned = left(walk::remove(&merged, &unowned, shape, EmptyMember::Null));
    let mut gone = everything;
    gone.subtract(&all(&owned));
    // Decoding a built-in object drops the null of an emptied struct and keeps its parent. A custom object
    // would be refused for that null.
    let emptied = if matches!(shape, Shape::BuiltIn(_)) {
        EmptyMember::Null
    } else {
        EmptyMember::Removed
    };
    left(walk::remove(&merged, &gone.intersection(&last), shape, emptied))
}

/// Returns the object that a create is compared with. Nobody owns its fields.
fn zero(layout: Layout<'_>) -> Value {
    let mut zero = Value::Object(serde_json::Map::new());
    if let Layout::BuiltIn(ty) = layout {
        crate::canonicalize(&mut zero, ty);
    }
    zero
}

fn refuse_conflicts(
    entries: &[Entry],
    changed: &FieldSet,
    live: Option<&Value>,
    shape: Shape<'_>,
    writer: &Writer<'_>,
) -> Result<(), PatchError> {
    let mut conflicts = Vec::new();
    let mut contested = FieldSet::default();
    for entry in entries {
        let both = entry.set.to_set().intersection(changed);
        let message = set::extend_path("conflict with ", &entry.owner());
        conflicts.extend(
            both.paths(MAX_CONFLICTS - conflicts.len())
                .into_iter()
                .map(|field| FieldConflict {
                    message: message.clone(),
                    field,
                }),
        );
        contested.union(&both);
    }
    if writer.manager == KUBECTL && !conflicts.is_empty() {
        // A manager that used client-side apply may take these fields over.
        contested.subtract(&applied_by_client(live, shape, writer).unwrap_or_default());
        if contested.is_empty() {
            return Ok(());
        }
    }
    if conflicts.is_empty() {
        return Ok(());
    }
    conflicts.sort_by(|a, b| a.message.cmp(&b.message));
    Err(PatchError::Conflicts(conflicts))
}

/// The fields that client-side apply set last and that still have the value it gave them.
fn applied_by_client(live: Option<&Value>, shape: Shape<'_>, writer: &Writer<'_>) -> Option<FieldSet> {
    let annotation = live?
        .get("metadata")?
        .get("annotations")?
        .get(LAST_APPLIED)?
        .as_str()?;
    // An annotation that is not JSON excuses no conflict.
    let applied = crate::parse_json(annotation.as_bytes()).ok()?;
    if applied.get("apiVersion")?.as_str()? != writer.api_version {
        return None;
    }
    let mut set = walk::field_set(&applied, shape);
    set.subtract(&compare(Some(&applied), live, shape).changed);
    Some(set)
}

/// Keeps the last-applied annotation current, because kubectl uses it as long as it exists.
fn refresh_last_applied(merged: &mut Value, applied: &Value) {
    let Some(annotations) = merged
        .get_mut("metadata")
        .and_then(|metadata| metadata.get_mut("annotations"))
        .and_then(Value::as_object_mut)
    else {
        return;
    };
    if annotations.get(LAST_APPLIED).is_none_or(|text| text == "") {
        return;
    }
    let mut applied = applied.clone();
    if let Some(metadata) = applied.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.remove(LAST_APPLIED);
        }
    }
    annotations.insert(LAST_APPLIED.into(), format!("{applied}\n").into());
}

fn take_managed(object: &mut Value) -> Option<Value> {
    object
        .get_mut("metadata")?
        .as_object_mut()?
        .remove("managedFields")
}

fn put_managed(object: &mut Value, managed: Option<Value>) {
    if let Some(managed) = managed
        && let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut)
    {
        metadata.insert("managedFields".into(), managed);
    }
}

#[cfg(test)]
mod tests;

//! The resource table: every kind the API serves is one row ([`Resource`]) and one [`Strategy`] (defaults,
//! validation, what each sub-resource may change, selectable fields, printer columns).
//!
//! Adding a kind is one file in `kinds/` and one row in [`table`](table()), in `table.rs`. No I/O, and the
//! time is passed in.
//!
//! The order of a write: decode → [`Strategy::to_storage`] → [`Strategy::default`] → admission →
//! [`Strategy::prepare_create`] or [`Strategy::prepare_update`] → [`Strategy::validate`] or
//! [`Resource::validate_update`] → store. An answer goes through [`Strategy::from_storage`].

pub mod age;
pub mod class_alias;
pub mod custom;
mod earlier_releases;
mod empty_lists;
pub mod expression;
pub mod gaps;
pub mod kinds;
pub mod limits;
pub mod local_volume;
mod meta;
pub mod names;
pub mod network_policy;
mod print;
pub mod quota;
mod resource;
pub mod security;
pub mod selector;
mod size;
mod subresource_metadata;
mod table;
#[cfg(test)]
mod tests;
pub mod validate;
pub mod value;
mod warn;

pub use kinds::pod::{CONTAINER_PATHS, qos_class};
pub use resource::{Resource, Rules, Subresource};
pub use skiff_formats::quantity;
pub use table::{find, find_kind, table};
use validate::Errors;

use serde_json::Value;
pub use skiff_schema::structural::DefaultsTooLarge;

/// The most objects that the lists of a built-in object may hold. With more, the store's size limit would
/// leave under 12 bytes for each.
const MAX_OBJECTS_IN_LISTS: usize = 1 << 18;

fn objects_in_lists(value: &Value) -> usize {
    match value {
        Value::Object(members) => members.values().map(objects_in_lists).sum(),
        Value::Array(items) => {
            let count = |item: &Value| usize::from(item.is_object()) + objects_in_lists(item);
            items.iter().map(count).sum()
        }
        _ => 0,
    }
}

/// Which part of an object a write addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The object itself (its status is kept as stored where the kind has a status sub-resource).
    Main,
    /// `/status`: only status (and what Kubernetes allows beside it) changes.
    Status,
    /// Another sub-resource that writes the object (`ephemeralcontainers`, `resize`, `binding`, `finalize`).
    Other(&'static str),
}

impl Part {
    /// The name of the subresource; empty for the object itself.
    pub fn name(self) -> &'static str {
        match self {
            Self::Main => "",
            Self::Status => "status",
            Self::Other(name) => name,
        }
    }
}

/// One validation error; the API turns a list of them into a 422 `Status` with causes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// `FieldValueRequired`, `FieldValueInvalid`, `FieldValueNotSupported`, `FieldValueDuplicate`,
    /// `FieldValueForbidden`, `FieldValueTooLong`, `FieldValueTypeInvalid`, …
    pub reason: &'static str,
    /// Path as Kubernetes prints it, e.g. `spec.containers[0].image`.
    pub field: String,
    /// The message after the path, e.g. `Required value` or `Invalid value: "a b": a lowercase RFC 1123 …`.
    pub message: String,
    /// The rule that was broken, if it is one that the server may tolerate. Clients do not see it.
    pub rule: Option<TolerableRule>,
}

/// A validation rule whose errors are tolerated in objects that earlier releases stored, or in their pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TolerableRule {
    /// A container uses a volume that has errors of its own.
    InvalidVolume,
    /// An enumerated field holds the empty string.
    EmptyChoice,
    /// Two sources of a projected volume have the same path.
    DuplicateProjectedPath,
    /// A seccomp or AppArmor annotation disagrees with its field.
    ProfileMismatch,
    /// A key is in both `matchLabelKeys` and the label selector.
    DuplicateLabelKey,
    /// The pod-level resources are below those of the containers.
    PodResourcesTooLow,
}

/// A printer column.
#[derive(Clone, Copy, Debug)]
pub struct Column<Text = &'static str> {
    /// Header as kubectl prints it in upper case, e.g. `Ready`.
    pub name: Text,
    /// `string`, `integer`, `date` …
    pub kind: Text,
    /// `name` for the first column, else empty.
    pub format: Text,
    /// 0 shown always, 1 only with `-o wide`.
    pub priority: i32,
    /// A one-sentence description.
    pub description: Text,
}

/// Behaviour of a kind. Default methods suit a kind without status and without special rules.
pub trait Strategy: Send + Sync + 'static {
    /// Turns the shape of this row's version into the shape that is stored. Every other method but
    /// [`from_storage`](Self::from_storage) sees the stored shape.
    fn to_storage(&self, _object: &mut Value) {}

    /// Turns the stored shape into the shape of this row's version.
    #[allow(clippy::wrong_self_convention, reason = "`self` is the kind, not the object")]
    fn from_storage(&self, _object: &mut Value) {}

    /// Whether objects of this row are stored as they are sent: their stored bytes go out unchanged.
    fn is_storage_form(&self) -> bool {
        true
    }

    /// Returns the object whose fields the writer owns, if that differs from the stored shape.
    fn tracked_form(&self, object: &Value) -> Option<Value> {
        (!self.is_storage_form()).then(|| {
            let mut served = object.clone();
            self.from_storage(&mut served);
            served
        })
    }

    /// Returns a new object as mutating admission sees it, if that differs. It replaces the object only if
    /// admission changes it.
    fn mutating_form(&self, _object: &Value) -> Option<Value> {
        None
    }

    /// Returns a new object as validating webhooks and policies see it, if that differs: without the defaults
    /// that Kubernetes adds only when it reads the stored object.
    fn validating_form(&self, _object: &Value) -> Option<Value> {
        None
    }

    /// Fills in what Kubernetes defaults and puts quantities into canonical form. Idempotent.
    fn default(&self, _object: &mut Value) {}

    /// Runs [`Strategy::default`] on a client's object, whose list items could multiply the defaults.
    ///
    /// # Errors
    /// If the result would be too large to store.
    fn default_within_limit(&self, object: &mut Value) -> Result<(), DefaultsTooLarge> {
        if objects_in_lists(object) > MAX_OBJECTS_IN_LISTS {
            return Err(DefaultsTooLarge);
        }
        self.default(object);
        Ok(())
    }

    /// Before a create: clear what clients may not set (status), set generation.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Before an update of `part`: carry over what the part may not change and bump `metadata.generation`
    /// when the spec changed.
    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        meta::keep_generation(new, old);
    }

    /// Adds the errors of a new object to `errors`, which starts empty.
    fn check_create(&self, _errors: &mut Errors, _object: &Value) {}

    /// Adds the errors of a change to `errors`, which starts empty. The default checks the metadata that
    /// nothing may change, and the whole new object. Kinds with immutable fields override it.
    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        validate::meta::update(errors, new, old);
        errors.append(self.validate(new));
    }

    /// Validates a new object with [`Self::check_create`].
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        self.check_create(&mut errors, object);
        errors.into_vec()
    }

    /// Validates a change with [`Self::check_update`].
    fn validate_update(&self, part: Part, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        self.check_update(&mut errors, part, new, old);
        errors.into_vec()
    }

    /// Warnings to send back with a write (deprecated fields and so on).
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Returns the warnings about those fields of a new object that [`Strategy::prepare_create`] removes or
    /// rewrites.
    fn warnings_before_create(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The value of a selectable field such as `spec.nodeName`; `None`: this kind can't be selected by it
    /// (400). `metadata.name` and `metadata.namespace` are handled by the caller.
    fn field(&self, _object: &Value, _path: &str) -> Option<String> {
        None
    }

    /// Printer columns; the first is the name, but for events.
    fn columns(&self) -> &'static [Column] {
        &[print::NAME, print::CREATED]
    }

    /// The columns that follow [`columns`](Self::columns), from the definition of a custom resource.
    fn additional_columns(&self) -> &[Column<String>] {
        &[]
    }

    /// The cells of one row, one per column. `now` in seconds since the epoch.
    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        print::row(self.columns(), object, now, self.own_cells(object, now))
    }

    /// The [`cells`](Self::cells) other than the name, the age and the time of creation.
    fn own_cells(&self, _object: &Value, _now: i64) -> Vec<Value> {
        Vec::new()
    }

    /// Grace period for a delete when the client gives none; `None`: deleted at once.
    fn default_grace_seconds(&self, _object: &Value) -> Option<i64> {
        None
    }

    /// Marks an object whose deletion begins, beyond the metadata that every kind gets.
    fn begin_deletion(&self, _object: &mut Value) {}

    /// Whether something other than `metadata.finalizers` keeps a deleted object in the store.
    fn blocks_removal(&self, _object: &Value) -> bool {
        false
    }

    /// Returns the JSON pointers for `/scale`: the replicas in spec and status, and the selector.
    fn scale(&self) -> Option<ScalePaths<'_>> {
        None
    }
}

/// The replica and selector fields of a scalable kind, as JSON pointers.
#[derive(Clone, Copy, Debug)]
pub struct ScalePaths<'a> {
    /// Desired replicas.
    pub spec_replicas: &'a str,
    /// Observed replicas.
    pub status_replicas: &'a str,
    /// Label selector (a LabelSelector object or a label map, printed as a string in Scale.status.selector).
    pub selector: &'a str,
}

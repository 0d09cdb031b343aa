//! [`DeclaredStrategy`]: the strategy of a kind whose rules fit a few switches and functions.

use serde_json::Value;

use crate::{
    Column, Part, Strategy, meta,
    print::{AGE, NAME},
    validate::{
        Errors,
        meta::{self as metadata, NameRule, Scope},
        names,
    },
    value::text,
};

/// A strategy as a constant. Start from [`DeclaredStrategy::CLUSTER`] or [`DeclaredStrategy::NAMESPACED`].
pub(crate) struct DeclaredStrategy {
    pub(crate) scope: Scope,
    pub(crate) name_rule: NameRule,
    /// `metadata.generation` counts the changes of `spec`.
    pub(crate) has_generation: bool,
    /// A new object has generation 1, instead of none until its first change.
    pub(crate) starts_at_one: bool,
    /// Validates a write to `/status`; `None` for a kind without that subresource.
    pub(crate) status: Option<fn(&mut Errors, &Value)>,
    /// Validates the same write against the stored object. Gets the new object, then the old one.
    pub(crate) status_change: fn(&mut Errors, &Value, &Value),
    pub(crate) defaults: fn(&mut Value),
    /// Validates everything but metadata and status. Gets the new object and, on update, the old one.
    pub(crate) validate: fn(&mut Errors, &Value, Option<&Value>),
    /// Paths that no update may change.
    pub(crate) immutable: &'static [&'static str],
    pub(crate) warnings: fn(&Value) -> Vec<String>,
    /// Paths of the string fields that a field selector may name.
    pub(crate) selectable: &'static [&'static str],
    /// The printer columns. The first is the name.
    pub(crate) columns: &'static [Column],
    /// Returns the cells other than the name and the age.
    pub(crate) cells: fn(&Value) -> Vec<Value>,
    /// `None` for the version that is stored.
    pub(crate) conversion: Option<Conversion>,
}

/// Converts between a served version and the stored one.
pub(crate) struct Conversion {
    pub(crate) to_storage: fn(&mut Value),
    pub(crate) from_storage: fn(&mut Value),
}

impl DeclaredStrategy {
    pub(crate) const CLUSTER: Self = Self {
        scope: Scope::Cluster,
        name_rule: names::dns1123_subdomain,
        has_generation: false,
        starts_at_one: true,
        status: None,
        status_change: |_, _, _| {},
        defaults: |_| {},
        validate: |_, _, _| {},
        immutable: &[],
        warnings: |_| Vec::new(),
        selectable: &[],
        columns: &[NAME, AGE],
        cells: |_| Vec::new(),
        conversion: None,
    };

    pub(crate) const NAMESPACED: Self = Self {
        scope: Scope::Namespaced,
        ..Self::CLUSTER
    };
}

impl Strategy for DeclaredStrategy {
    fn to_storage(&self, object: &mut Value) {
        if let Some(conversion) = &self.conversion {
            (conversion.to_storage)(object);
        }
    }

    fn from_storage(&self, object: &mut Value) {
        if let Some(conversion) = &self.conversion {
            (conversion.from_storage)(object);
        }
    }

    fn is_storage_form(&self) -> bool {
        self.conversion.is_none()
    }

    fn default(&self, object: &mut Value) {
        (self.defaults)(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        if self.status.is_some() {
            meta::clear_status(object);
        }
        if self.has_generation && self.starts_at_one {
            meta::first_generation(object);
        }
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        if self.status.is_some() {
            meta::separate_status(part, new, old);
        }
        if self.has_generation {
            meta::count_changes(new, old, &["spec"]);
        } else {
            meta::keep_generation(new, old);
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, self.scope, self.name_rule);
        (self.validate)(errors, object, None);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        metadata::object(errors, new, self.scope, self.name_rule);
        match self.status {
            Some(status) if part == Part::Status => {
                status(errors, new);
                (self.status_change)(errors, new, old);
            }
            _ => (self.validate)(errors, new, Some(old)),
        }
        for path in self.immutable {
            errors.immutable_field(path, new, old);
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        (self.warnings)(object)
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        self.selectable
            .contains(&path)
            .then(|| text(object, path).to_owned())
    }

    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        (self.cells)(object)
    }
}

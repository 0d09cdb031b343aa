//! The API of an earlier version of Kubernetes, for `--emulated-version`.
//!
//! `additions` lists what each version has added. There is one rule: a version lacks every addition of a
//! later one. [`Emulation`] applies it to the served resources, their types and each write. The latest
//! version lacks nothing, so its requests skip all of this.

mod additions;
mod limits;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, OnceLock},
};

use serde_json::Value;
use skiff_formats::json::{get, get_mut, has, remove, set, text};
use skiff_resources::{FieldError, Part, Resource, validate::Errors};
use skiff_schema::{KubernetesVersion, Schema, Subset, openapi::Edition};

use crate::profile::Plugin;
use additions::{ADDITIONS, Addition};
use limits::Write;

/// The API of one version of Kubernetes.
pub(crate) struct Emulation {
    version: KubernetesVersion,
    /// The additions of later versions.
    later: Vec<&'static Addition>,
    /// The types that a client can send.
    known: &'static Subset,
    /// The types that are stored.
    enabled: &'static Subset,
    resources: Vec<Arc<Resource>>,
}

impl Emulation {
    /// Returns the API of a version, and builds it on first use.
    pub(crate) fn for_version(version: KubernetesVersion) -> &'static Self {
        static ALL: PerVersion<Emulation> = PerVersion::new();
        ALL.get_or_init(version, || Self::new(version))
    }

    fn new(version: KubernetesVersion) -> Self {
        let later = ADDITIONS.iter().filter(|(since, _)| *since > version.minor());
        let later: Vec<_> = later.flat_map(|(_, additions)| *additions).collect();
        let known = types_without(later.iter().filter_map(|addition| match addition {
            Addition::Fields(type_name, names) => Some((*type_name, *names)),
            _ => None,
        }));
        let enabled = types_without(later.iter().filter_map(|addition| match addition {
            Addition::Fields(type_name, names) | Addition::Gate(type_name, names) => {
                Some((*type_name, *names))
            }
            _ => None,
        }));
        let mut resources = skiff_resources::table().to_vec();
        for addition in &later {
            if let Addition::Resource(group, plural) = addition {
                resources.retain(|row| !row.is(group, plural));
            }
        }
        for row in &mut resources {
            let ty = row.schema.ty().map(|ty| known.restrict(ty));
            if ty != row.schema.ty() {
                Arc::make_mut(row).schema = Schema::BuiltIn(ty);
            }
        }
        Self {
            version,
            later,
            known,
            enabled,
            resources,
        }
    }

    pub(crate) fn version(&self) -> KubernetesVersion {
        self.version
    }

    /// Returns the built-in resources, in discovery order. Their schemas lack the later fields.
    pub(crate) fn resources(&self) -> &[Arc<Resource>] {
        &self.resources
    }

    /// Returns what the OpenAPI documents describe.
    pub(crate) fn edition(&self) -> Edition<'static> {
        Edition {
            version: self.version,
            types: self.known,
        }
    }

    pub(crate) fn has_plugin(&self, plugin: Plugin) -> bool {
        let mut later = self.later.iter();
        !later.any(|addition| matches!(addition, Addition::Plugin(added) if *added == plugin))
    }

    /// Runs a step of a resource's strategy, and undoes what only later versions fill in.
    pub(crate) fn without_later_defaults<T>(
        &self,
        resource: &Resource,
        object: &mut Value,
        step: impl FnOnce(&mut Value) -> T,
    ) -> T {
        let mut before = Vec::new();
        for addition in &self.later {
            if let Addition::Default(group, plural, path) = addition
                && resource.is(group, plural)
            {
                before.push((*path, get(object, path).cloned()));
            }
        }
        let result = step(object);
        for (path, value) in before {
            if let Some(value) = value {
                set(object, path, value);
            } else {
                remove(object, path);
            }
        }
        self.retain(self.known, object);
        result
    }

    /// Removes what this version does not store. Kubernetes does so after mutating admission and before
    /// validation, without a warning.
    pub(crate) fn drop_disabled(&self, resource: &Resource, object: &mut Value) {
        for addition in &self.later {
            if let Addition::PodSpecGate(drop_feature) = addition
                && let Some(spec) = resource.pod_spec().and_then(|path| get_mut(object, path))
            {
                drop_feature(spec);
            }
        }
        self.retain(self.enabled, object);
    }

    /// Removes the options of a delete that this version ignores.
    pub(crate) fn drop_disabled_options(&self, options: &mut Value) {
        if let Some(ty) = skiff_schema::lookup("v1", "DeleteOptions") {
            self.enabled.retain(options, ty);
        }
    }

    /// Prepares an update with the resource's strategy, and drops what this version does not store.
    pub(crate) fn prepare_update(&self, resource: &Resource, part: Part, new: &mut Value, old: &Value) {
        // In Kubernetes, only a ResourceSlice gets a new generation for a change that is then dropped.
        let drops_last = resource.is("resource.k8s.io", "resourceslices");
        if !drops_last {
            self.drop_disabled(resource, new);
        }
        let prepare = |new: &mut Value| resource.strategy.prepare_update(part, new, old);
        self.without_later_defaults(resource, new, prepare);
        if drops_last {
            self.drop_disabled(resource, new);
        }
    }

    /// Adds the nulls that this version shows, to an object in canonical form.
    pub(crate) fn add_nulls(&self, resource: &Resource, object: &mut Value) {
        for addition in &self.later {
            if let Addition::OmitEmpty(group, plural, path) = addition
                && resource.is(group, plural)
                && !has(object, path)
            {
                set(object, path, Value::Null);
            }
        }
    }

    /// Returns the errors of a write that only later versions allow. A create has no `old`.
    pub(crate) fn errors(
        &self,
        resource: &Resource,
        part: Part,
        new: &Value,
        old: Option<&Value>,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let write = Write {
            resource,
            part,
            new,
            old,
        };
        for addition in &self.later {
            if let Addition::Allowance(refuse) = addition {
                refuse(&mut errors, &write);
            }
        }
        errors.into_vec()
    }

    fn retain(&self, types: &Subset, object: &mut Value) {
        if !self.later.is_empty()
            && let Some(ty) = skiff_schema::lookup(text(object, "apiVersion"), text(object, "kind"))
        {
            types.retain(object, ty);
        }
    }
}

/// Returns the built-in resources that a version has.
pub fn resources_of(version: KubernetesVersion) -> &'static [Arc<Resource>] {
    Emulation::for_version(version).resources()
}

/// Returns the oldest version whose emulation has the feature of a gate. An emulated version has no switches,
/// so a user who turns a gate on needs at least this one.
pub fn first_version_with_gate(gate: &str) -> KubernetesVersion {
    let names_gate = |addition: &Addition| match addition {
        Addition::GateNames(names) => names.split(' ').any(|name| name == gate),
        _ => false,
    };
    let found = ADDITIONS.iter().find(|(_, all)| all.iter().any(names_gate));
    found.map_or(KubernetesVersion::OLDEST, |(since, _)| {
        KubernetesVersion::nearest(u32::from(*since))
    })
}

/// Returns the types without some fields. Each item is a type, and names that spaces separate.
fn types_without(fields: impl Iterator<Item = (&'static str, &'static str)>) -> &'static Subset {
    let absent: Vec<_> = fields
        .flat_map(|(type_name, names)| names.split(' ').map(move |name| (type_name, name)))
        .collect();
    if absent.is_empty() {
        return Subset::ALL;
    }
    Box::leak(Box::new(Subset::without(|type_name, name| {
        absent.contains(&(type_name, name))
    })))
}

/// One value for each version, made on first use.
struct PerVersion<T>(LazyLock<BTreeMap<KubernetesVersion, OnceLock<T>>>);

impl<T> PerVersion<T> {
    const fn new() -> Self {
        Self(LazyLock::new(|| {
            let versions = KubernetesVersion::all();
            versions.map(|version| (version, OnceLock::new())).collect()
        }))
    }

    fn get_or_init(&self, version: KubernetesVersion, make: impl FnOnce() -> T) -> &T {
        self.0[&version].get_or_init(make)
    }
}

//! LimitRange.

use std::collections::HashSet;

use serde_json::Value;

use super::pod::resources;

use crate::{
    Strategy,
    quantity::{FORMAT_ERROR, Quantity},
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names, quantity,
    },
    value::{entries, get, has, list, list_mut, text},
};

pub(crate) struct LimitRange;

/// The amounts of a limit that may be given.
const AMOUNTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

impl Strategy for LimitRange {
    fn default(&self, object: &mut Value) {
        for limit in list_mut(object, "spec.limits") {
            resources::canonicalize(limit, &AMOUNTS);
            if text(limit, "type") == "Container" {
                resources::copy_missing(limit, "max", "default");
                resources::copy_missing(limit, "default", "defaultRequest");
                resources::copy_missing(limit, "min", "defaultRequest");
            }
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        limits(errors, list(object, "spec.limits"));
    }
}

fn limits(errors: &mut Errors, limits: &[Value]) {
    let path = Path::root("spec.limits");
    let mut seen = HashSet::new();
    for (i, limit) in limits.iter().enumerate() {
        let path = path.index(i);
        let kind = text(limit, "type");
        let malformed = names::qualified_name(kind);
        if !malformed.is_empty() {
            errors.invalid_each(&path.field("type"), kind, malformed);
        } else if !matches!(kind, "Container" | "Pod" | "PersistentVolumeClaim") && !kind.contains('/') {
            errors.invalid(
                &path.field("type"),
                kind,
                "must be a standard limit type or fully qualified",
            );
        }
        if !seen.insert(kind) {
            errors.duplicate(&path.field("type"), kind);
        }
        let rule = match kind {
            "Container" | "Pod" => quantity::container_resource_name,
            _ => quantity::resource_name,
        };
        for field in AMOUNTS {
            for (name, amount) in entries(limit, field) {
                errors.invalid_each(&path.field(field).key(name), name, rule(name));
                if Quantity::from_value(amount).is_err() {
                    errors.invalid(&path.field(field).key(name), amount.clone(), FORMAT_ERROR);
                }
            }
        }
        if kind == "PersistentVolumeClaim" && !has(limit, "min.storage") && !has(limit, "max.storage") {
            errors.required(
                &path.field("limits"),
                "either minimum or maximum storage value is required, but neither was provided",
            );
        }
        if kind == "Pod" {
            for field in ["default", "defaultRequest"] {
                if entries(limit, field).next().is_some() {
                    errors.forbidden(&path.field(field), "may not be specified when `type` is 'Pod'");
                }
            }
        }
        order(errors, &path, limit);
        ratios(errors, &path, limit);
    }
}

/// min ≤ defaultRequest ≤ default ≤ max, for each resource.
fn order(errors: &mut Errors, path: &Path<'_>, limit: &Value) {
    let amount = |field: &str, name: &str| {
        get(limit, field)
            .and_then(|a| a.get(name))
            .and_then(|a| Quantity::from_value(a).ok())
    };
    for (low, high, what) in [
        ("min", "max", "min value %l is greater than max value %h"),
        (
            "min",
            "defaultRequest",
            "min value %l is greater than default request value %h",
        ),
        (
            "defaultRequest",
            "max",
            "default request value %l is greater than max value %h",
        ),
        (
            "defaultRequest",
            "default",
            "default request value %l is greater than default limit value %h",
        ),
        ("min", "default", "min value %l is greater than default value %h"),
        ("default", "max", "default value %l is greater than max value %h"),
    ] {
        for (name, _) in entries(limit, low) {
            if let (Some(l), Some(h)) = (amount(low, name), amount(high, name))
                && crate::validate::quantity::exceeds(name, l, h)
            {
                let detail = what.replace("%l", &l.to_string()).replace("%h", &h.to_string());
                let (field, value) = if low == "min" && high != "max" {
                    (high, h)
                } else {
                    (low, l)
                };
                errors.invalid(&path.field(field).key(name), value.to_string(), &detail);
            }
        }
    }
}

/// Requires the ratios of limit to request to be possible.
fn ratios(errors: &mut Errors, path: &Path<'_>, limit: &Value) {
    let [max, min, default, request, ratio] = AMOUNTS.map(|field| resources::amounts(get(limit, field)));
    for (name, ratio) in &ratio {
        let widest = max.get(name).zip(min.get(name)).map(|(max, min)| max.ratio(*min));
        let detail = match widest {
            _ if *ratio < Quantity::units(1) => format!("ratio {ratio} is less than 1"),
            Some(widest) if ratio.ratio(Quantity::units(1)) > widest => {
                format!("ratio {ratio} is greater than max/min = {widest:.6}")
            }
            _ => continue,
        };
        errors.invalid(
            &path.field("maxLimitRequestRatio").key(name),
            ratio.to_string(),
            &detail,
        );
    }
    for (name, request) in request.iter().filter(|(name, _)| !quantity::may_overcommit(name)) {
        if let Some(default) = default.get(name).filter(|default| *default != request) {
            let detail =
                format!("default value {default} must equal to defaultRequest value {request} in {name}");
            errors.invalid(
                &path.field("defaultRequest").key(name),
                request.to_string(),
                &detail,
            );
        }
    }
}

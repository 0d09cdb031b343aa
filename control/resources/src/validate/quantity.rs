//! Amounts of resources.

use serde_json::Value;

use super::{Errors, Path, names};
use crate::{
    earlier_releases::whole_bytes,
    kinds::resource_quota,
    quantity::{FORMAT_ERROR, Quantity},
    value::{entries, get},
};

/// A quantity that may not be negative; `None` when it is not a quantity (reported).
pub fn amount(errors: &mut Errors, path: &Path<'_>, value: &Value) -> Option<Quantity> {
    let Ok(quantity) = Quantity::from_value(value) else {
        errors.invalid(path, value.clone(), FORMAT_ERROR);
        return None;
    };
    if quantity.is_negative() {
        errors.invalid(path, quantity.to_string(), "must be greater than or equal to 0");
    }
    Some(quantity)
}

/// Whether an amount of the resource `name` is above `bound`, in [`whole_bytes`].
pub(crate) fn exceeds(name: &str, amount: Quantity, bound: Quantity) -> bool {
    whole_bytes(name, amount) > whole_bytes(name, bound)
}

/// Whether a container may ask for this resource by its bare name.
pub fn is_standard_for_containers(name: &str) -> bool {
    matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-")
}

/// Whether requests of this resource may be lower than the limit.
pub(crate) fn may_overcommit(name: &str) -> bool {
    !is_extended(name) && !name.starts_with("hugepages-")
}

/// Whether a resource belongs to a domain other than Kubernetes' own.
pub(crate) fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/")
}

/// Checks the name of any resource.
pub(crate) fn resource_name(name: &str) -> Vec<String> {
    let mut wrong = names::qualified_name(name);
    if wrong.is_empty() && !name.contains('/') && name != "storage" && !resource_quota::is_standard(name) {
        wrong.push("must be a standard resource type or fully qualified".into());
    }
    wrong
}

/// Checks the name of a resource that a container can request.
pub(crate) fn container_resource_name(name: &str) -> Vec<String> {
    let mut wrong = resource_name(name);
    if !name.contains('/') && !is_standard_for_containers(name) {
        wrong.push("must be a standard resource for containers".into());
    }
    // A quota names an extended resource with the prefix `requests.`, so the name must stay valid with that
    // prefix.
    if is_extended(name)
        && (name.starts_with("requests.") || !names::qualified_name(&format!("requests.{name}")).is_empty())
    {
        wrong.push("doesn't follow extended resource name standard".into());
    }
    wrong
}

/// `limits` and `requests` of a container: known names, amounts that are quantities, requests within limits.
pub fn requirements(errors: &mut Errors, path: &Path<'_>, resources: &Value) {
    let limits = path.field("limits");
    let requests = path.field("requests");
    for (name, value) in entries(resources, "limits") {
        container_amount(errors, &limits.key(name), name, value);
    }
    for (name, value) in entries(resources, "requests") {
        let Some(request) = container_amount(errors, &requests.key(name), name, value) else {
            continue;
        };
        let limit = get(resources, "limits")
            .and_then(|l| l.get(name))
            .and_then(|l| Quantity::from_value(l).ok());
        match limit {
            Some(limit) if !may_overcommit(name) && request != limit => errors.invalid(
                &requests,
                request.to_string(),
                &format!("must be equal to {name} limit of {limit}"),
            ),
            Some(limit) if exceeds(name, request, limit) => errors.invalid(
                &requests,
                request.to_string(),
                &format!("must be less than or equal to {name} limit of {limit}"),
            ),
            None if !may_overcommit(name) => {
                errors.required(&limits, "Limit must be set for non overcommitable resources");
            }
            _ => {}
        }
    }
    let named = || entries(resources, "limits").chain(entries(resources, "requests"));
    if named().any(|(name, _)| name.starts_with("hugepages-"))
        && !named().any(|(name, _)| matches!(name, "cpu" | "memory"))
    {
        errors.forbidden(path, "HugePages require cpu or memory");
    }
}

fn container_amount(errors: &mut Errors, path: &Path<'_>, name: &str, value: &Value) -> Option<Quantity> {
    errors.invalid_each(path, name, container_resource_name(name));
    let quantity = amount(errors, path, value)?;
    if let Some(size) = name.strip_prefix("hugepages-") {
        let size = Quantity::from_value(&size.into())
            .ok()
            .filter(|size| size.is_whole() && *size > Quantity::ZERO);
        if size.is_none_or(|size| quantity.to_units() % size.to_units() != 0) {
            errors.invalid(
                path,
                quantity.to_string(),
                &format!("{quantity} is not positive integer multiple of {name}"),
            );
        }
    }
    if is_extended(name) && !quantity.is_whole() {
        errors.invalid(path, quantity.to_string(), "must be an integer");
    }
    Some(quantity)
}

/// A plain list of amounts (capacity, overhead).
pub fn amounts(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    for (name, value) in entries(object, "") {
        if let Some(amount) = amount(errors, &path.key(name), value)
            && !amount.is_whole()
            && (is_extended(name) || name == "pods")
        {
            errors.invalid(&path.key(name), amount.to_string(), "must be an integer");
        }
    }
}

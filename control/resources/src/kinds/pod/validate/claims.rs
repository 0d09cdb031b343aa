//! The ResourceClaims of a pod, and their use by containers.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::{
    kinds::pod::each_container,
    validate::{Errors, Path, fields, names},
    value::{has, list, text},
};

const SOURCES: [&str; 2] = ["resourceClaimName", "resourceClaimTemplateName"];

pub(super) fn all(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    fields::unique(errors, path, spec, "resourceClaims", "name");
    fields::each(errors, path, spec, "resourceClaims", claim);
    let declared = list(spec, "resourceClaims")
        .iter()
        .map(|claim| text(claim, "name"))
        .collect();
    let mut check = |path: &Path<'_>, owner: &Value| {
        uses(
            errors,
            &path.field("resources.claims"),
            list(owner, "resources.claims"),
            &declared,
        );
    };
    check(path, spec);
    each_container(path, spec, check);
}

fn claim(errors: &mut Errors, path: &Path<'_>, claim: &Value) {
    fields::name(errors, path, claim, "name", names::dns1123_label);
    for field in SOURCES {
        fields::optional_name(errors, path, claim, field, names::dns1123_subdomain);
    }
    let detail = match SOURCES.map(|field| has(claim, field)) {
        [false, false] => "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
        [true, true] => "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
        _ => return,
    };
    errors.invalid(path, claim.clone(), detail);
}

/// Requires a container to use either a whole claim or distinct requests of it.
fn uses(errors: &mut Errors, path: &Path<'_>, uses: &[Value], declared: &HashSet<&str>) {
    let mut seen: HashMap<&str, HashSet<&str>> = HashMap::new();
    for (i, used) in uses.iter().enumerate() {
        let at = path.index(i);
        let name = text(used, "name");
        let request = text(used, "request");
        if name.is_empty() {
            errors.required(&at, "");
            continue;
        }
        fields::optional_name(errors, &at, used, "request", names::dns1123_label);
        let requests = seen.entry(name).or_default();
        if requests.contains("") || request.is_empty() && !requests.is_empty() {
            errors.duplicate(&at, name);
        } else if !requests.insert(request) {
            errors.duplicate(&at, format!("{name}/{request}"));
        }
        if !declared.contains(name) {
            errors.not_found(&at, name);
        }
    }
}

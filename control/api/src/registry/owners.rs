//! Removes repeated owner references, as Kubernetes does before and after mutating admission.

use std::collections::HashSet;

use serde_json::Value;
use skiff_formats::json::{get_mut, text};

use super::RequestContext;

/// The stage of a write at which duplicates are removed.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    Request,
    Admitted,
}

/// Keeps the first of identical references, and warns about the others.
pub(super) fn deduplicate(ctx: &RequestContext, object: &mut Value, stage: Stage) {
    let owners = get_mut(object, "metadata.ownerReferences").and_then(Value::as_array_mut);
    let Some(owners) = owners.filter(|owners| owners.len() > 1) else {
        return;
    };
    let mut seen = HashSet::new();
    let repeated = owners.extract_if(.., |owner| !seen.insert(owner.to_string()));
    let uids: Vec<String> = repeated.map(|owner| text(&owner, "uid").to_owned()).collect();
    if uids.is_empty() {
        return;
    }
    let when = match stage {
        Stage::Request => "",
        Stage::Admitted => " after mutating admission happens",
    };
    let warning = format!(
        ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and may reject \
         such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
        uids.join(", ")
    );
    ctx.warnings.extend([warning.as_str()]);
}

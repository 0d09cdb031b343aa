//! The order of API versions, and the warning about a deprecated one.

use std::cmp::Reverse;

use serde_json::Value;

use crate::value::{flag, list, text};

/// The sort key of a version, most preferred first: GA, beta, alpha, each newest first, then other names
/// alphabetically.
pub fn priority(version: &str) -> impl Ord + use<> {
    (Reverse(parse(version)), version.to_owned())
}

/// Stability (alpha 0, beta 1, GA 2), major and minor of a name such as `v2beta1`.
fn parse(version: &str) -> Option<(u8, u64, u64)> {
    let rest = version.strip_prefix('v')?;
    let (stability, (major, minor)) = match (rest.split_once("alpha"), rest.split_once("beta")) {
        (Some(parts), _) => (0, parts),
        (_, Some(parts)) => (1, parts),
        _ => (2, (rest, "0")),
    };
    Some((stability, major.parse().ok()?, minor.parse().ok()?))
}

/// The warning for a version of a definition, if that is deprecated.
pub(super) fn deprecation(crd: &Value, version: &Value) -> Option<String> {
    if !flag(version, "deprecated") {
        return None;
    }
    if let Some(own) = version["deprecationWarning"].as_str() {
        return Some(own.to_owned()).filter(|own| !own.is_empty());
    }
    let group = text(crd, "spec.group");
    let kind = text(crd, "spec.names.kind");
    let name = text(version, "name");
    let usable = list(crd, "spec.versions")
        .iter()
        .filter(|other| flag(other, "served") && !flag(other, "deprecated"));
    let best = usable
        .map(|other| text(other, "name"))
        .min_by_key(|other| priority(other));
    let advice = best
        .filter(|best| priority(best) < priority(name))
        .map(|best| format!("; use {group}/{best} {kind}"));
    Some(format!(
        "{group}/{name} {kind} is deprecated{}",
        advice.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_by_stability_then_number() {
        let sorted = [
            "v10",
            "v2",
            "v1",
            "v11beta2",
            "v3beta1",
            "v12alpha1",
            "v11alpha2",
            "foo1",
            "foo10",
        ];
        let mut versions = sorted;
        versions.reverse();
        versions.sort_by_key(|version| priority(version));
        assert_eq!(versions, sorted);
    }
}

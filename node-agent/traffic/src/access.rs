//! The access rules of other ingress controllers. None is implemented, so the routes that one would protect answer 403.

use std::cmp::Reverse;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_ingress_rules::annotations::{self, Effect};

/// The most annotations that an event names.
const MAX_NAMED: usize = 3;

/// The annotations by which an object may restrict access.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Restriction {
    /// Their keys, quoted, for messages.
    pub annotations: String,
    /// Whether they also apply to the paths of other Ingresses on the same hosts.
    pub covers_hosts: bool,
}

impl Restriction {
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        let all = metadata.annotations.as_ref()?.iter();
        let mut found = annotations::review(all.map(|(key, value)| (key.as_str(), value.as_str())));
        found.retain(|(_, effect)| *effect != Effect::Ignored);
        found.sort_by_key(|(_, effect)| Reverse(*effect));
        let covers_hosts = found.first()?.1 == Effect::RestrictsHosts;
        let keys = found.iter().take(MAX_NAMED).map(|(key, _)| format!("{key:?}"));
        let mut annotations = keys.collect::<Vec<_>>().join(", ");
        if found.len() > MAX_NAMED {
            annotations.push_str(&format!(" and {} more", found.len() - MAX_NAMED));
        }
        Some(Self {
            annotations,
            covers_hosts,
        })
    }
}

/// Returns the annotations by which a Service may restrict access, as those of Kong, AWS and HAProxy can.
pub(crate) fn access_rule(service: &ObjectMeta) -> Option<String> {
    Restriction::of(service).map(|restriction| restriction.annotations)
}

/// Returns a prefix of all that `path` matches, if another controller would read it as a regular expression or a glob.
pub(crate) fn pattern_prefix(path: &str) -> Option<&str> {
    let (literal, pattern) = path.split_at(path.find(['(', '[', '{', '*', '+', '?', '|', '^', '$', '\\'])?);
    // The usual ways to end a path element.
    if pattern == "$" || pattern.starts_with("(/|$)") {
        return Some(literal);
    }
    Some(&literal[..=literal.rfind('/')?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_widened_to_whole_path_elements() {
        for (path, prefix) in [
            ("/admin(/|$)(.*)", Some("/admin")),
            ("/admin/*", Some("/admin/")),
            ("/admin/?(.*)", Some("/admin/")),
            ("/api/v[0-9]+", Some("/api/")),
            ("/admin.*", Some("/")),
            ("/index.html", None),
        ] {
            assert_eq!(pattern_prefix(path), prefix, "{path}");
        }
    }
}

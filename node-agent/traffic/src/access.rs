//! Detects the access rules of other ingress controllers. Routes that an unimplemented rule would protect
//! answer 403.

use std::cmp::Reverse;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_protocol::ingress::annotations::{self, Effect};

/// The most annotations that an event names.
const MAX_NAMED: usize = 3;

/// The annotations by which an object may restrict access.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Restriction {
    /// The annotations' keys, quoted, for messages.
    pub annotations: String,
    /// Whether the annotations also apply to the paths of other Ingresses on the same hosts.
    pub covers_hosts: bool,
}

impl Restriction {
    /// Finds the restricting annotations among those whose key `counts` accepts.
    pub fn find(metadata: &ObjectMeta, counts: impl Fn(&str) -> bool) -> Option<Self> {
        let all = metadata.annotations.as_ref()?.iter();
        let mut found = annotations::review(all.map(|(key, value)| (key.as_str(), value.as_str())));
        found.retain(|(key, effect)| *effect != Effect::Ignored && counts(key));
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
    Restriction::find(service, |_| true).map(|restriction| restriction.annotations)
}

/// Returns a common prefix of all paths that `path` matches, if another controller would read it as a regular
/// expression or a glob.
pub(crate) fn pattern_prefix(path: &str) -> Option<&str> {
    let (literal, pattern) = path.split_at(path.find(['(', '[', '{', '*', '+', '?', '|', '^', '$', '\\'])?);
    if has_outer_alternative(pattern) {
        return Some("/");
    }
    // These patterns are the usual ways to end a path element.
    if pattern == "$"
        || ["(/|$)", "($|/)", "(?:/|$)", "(/.*)"]
            .iter()
            .any(|end| pattern.starts_with(end))
    {
        return Some(literal);
    }
    Some(&literal[..=literal.rfind('/')?])
}

/// Whether a `|` stands outside of all groups.
fn has_outer_alternative(pattern: &str) -> bool {
    let mut depth = 0;
    let mut is_in_class = false;
    let mut bytes = pattern.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => {
                bytes.next();
            }
            b'[' | b']' => is_in_class = byte == b'[',
            _ if is_in_class => {}
            b'(' => depth += 1,
            b')' => depth -= 1,
            b'|' if depth <= 0 => return true,
            _ => {}
        }
    }
    false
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
            ("/a/[(]|/b", Some("/")),
            ("/index.html", None),
        ] {
            assert_eq!(pattern_prefix(path), prefix, "{path}");
        }
    }
}

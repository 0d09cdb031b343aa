//! Parts that admission webhooks, conversion webhooks and admission policies share.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, Path, names};
use crate::value::{get, int, list, text};

/// A `WebhookClientConfig`.
pub(crate) fn client_config(errors: &mut Errors, path: &Path<'_>, config: &Value) {
    match (get(config, "url").and_then(Value::as_str), get(config, "service")) {
        (Some(url), None) => self::url(errors, &path.field("url"), url),
        (None, Some(reference)) => service(errors, &path.field("service"), reference),
        _ => errors.required(path, "exactly one of url or service is required"),
    }
}

fn url(errors: &mut Errors, path: &Path<'_>, url: &str) {
    let mut invalid = |value: &str, why: &str| {
        errors.invalid(
            path,
            value,
            &format!("{why}; desired format: https://host[/path]"),
        )
    };
    let parsed = match url.parse::<http::Uri>() {
        Ok(parsed) => parsed,
        Err(error) => {
            invalid(url, &format!("url must be a valid URL: {error}"));
            return;
        }
    };
    if parsed.scheme_str() != Some("https") {
        invalid(
            parsed.scheme_str().unwrap_or_default(),
            "'https' is the only allowed URL scheme",
        );
    }
    if parsed.host().is_none_or(str::is_empty) {
        invalid("", "host must be specified");
    }
    let user = parsed
        .authority()
        .and_then(|authority| authority.as_str().split_once('@'));
    for (part, what) in [
        (user.map(|(user, _)| user), "user information is"),
        (url.split_once('#').map(|(_, fragment)| fragment), "fragments are"),
        (parsed.query(), "query parameters are"),
    ] {
        if let Some(part) = part.filter(|part| !part.is_empty()) {
            errors.invalid(path, part, &format!("{what} not permitted in the URL"));
        }
    }
}

/// A `ServiceReference`.
pub(crate) fn service(errors: &mut Errors, path: &Path<'_>, service: &Value) {
    for field in ["name", "namespace"] {
        if text(service, field).is_empty() {
            errors.required(&path.field(field), "");
        }
    }
    if let Some(port) = int(service, "port").filter(|port| !(1..=65535).contains(port)) {
        errors.invalid(
            &path.field("port"),
            port,
            "port is not valid: must be between 1 and 65535, inclusive",
        );
    }
    let at = path.field("path");
    let url_path = text(service, "path");
    if matches!(url_path, "" | "/") {
        return;
    }
    let Some(segments) = url_path.strip_prefix('/') else {
        errors.invalid(&at, url_path, "must start with a '/'");
        return;
    };
    for (index, segment) in segments
        .strip_suffix('/')
        .unwrap_or(segments)
        .split('/')
        .enumerate()
    {
        if segment.is_empty() {
            errors.invalid(&at, url_path, &format!("segment[{index}] may not be empty"));
            continue;
        }
        for message in names::dns1123_subdomain(segment) {
            errors.invalid(&at, url_path, &format!("segment[{index}]: {message}"));
        }
    }
}

/// `admissionReviewVersions` or `conversionReviewVersions`.
pub(crate) fn review_versions(errors: &mut Errors, path: &Path<'_>, versions: &[Value]) {
    if versions.is_empty() {
        errors.required(path, "must specify one of v1, v1beta1");
        return;
    }
    let mut seen = HashSet::new();
    for (index, version) in versions.iter().enumerate() {
        let name = version.as_str().unwrap_or_default();
        if !seen.insert(name) {
            errors.invalid(&path.index(index), name, "duplicate version");
        }
        errors.invalid_each(&path.index(index), name, names::dns1035_label(name));
    }
    if !versions
        .iter()
        .any(|version| version == "v1" || version == "v1beta1")
    {
        errors.invalid(path, versions, "must include at least one of v1, v1beta1");
    }
}

/// A `RuleWithOperations`.
pub(crate) fn rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    for (field, what) in [
        ("operations", "operations"),
        ("apiGroups", "API groups"),
        ("apiVersions", "API versions"),
    ] {
        let values = list(rule, field);
        if values.is_empty() {
            errors.required(&path.field(field), "");
        } else if values.len() > 1 && values.iter().any(|value| value == "*") {
            errors.invalid(
                &path.field(field),
                values,
                &format!("if '*' is present, must not specify other {what}"),
            );
        }
    }
    for (index, operation) in list(rule, "operations").iter().enumerate() {
        let known = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
        errors.enumerated(&path.field("operations").index(index), Some(operation), &known);
    }
    for field in ["apiVersions", "resources"] {
        for (index, _) in list(rule, field)
            .iter()
            .enumerate()
            .filter(|(_, value)| *value == "")
        {
            errors.required(&path.field(field).index(index), "");
        }
    }
    let at = path.field("resources");
    let resources = list(rule, "resources");
    let has = |pattern: &str| resources.iter().any(|resource| resource == pattern);
    let without_subresource = resources
        .iter()
        .filter_map(Value::as_str)
        .filter(|resource| !resource.contains('/'));
    if resources.is_empty() {
        errors.required(&at, "");
    } else if has("*/*") && resources.len() > 1 {
        errors.invalid(
            &at,
            resources,
            "if '*/*' is present, must not specify other resources",
        );
    } else if has("*") && without_subresource.into_iter().any(|resource| resource != "*") {
        errors.invalid(
            &at,
            resources,
            "if '*' is present, must not specify other resources without subresources",
        );
    }
    covered_subresources(errors, &at, resources);
    errors.enumerated(
        &path.field("scope"),
        get(rule, "scope"),
        &["*", "Cluster", "Namespaced"],
    );
}

/// Refuses a subresource that an earlier wildcard covers.
fn covered_subresources(errors: &mut Errors, path: &Path<'_>, resources: &[Value]) {
    let mut seen = HashSet::new();
    for (index, name) in resources.iter().map(|name| text(name, "")).enumerate() {
        let Some((resource, subresource)) = name.split_once('/') else {
            continue;
        };
        for wildcard in [(resource, "*"), ("*", subresource)] {
            if seen.contains(&wildcard) {
                let detail = format!(
                    "if '{}/{}' is present, must not specify {name}",
                    wildcard.0, wildcard.1
                );
                errors.invalid(&path.index(index), name, &detail);
            }
        }
        seen.insert((resource, subresource));
    }
}

//! FlowSchema and PriorityLevelConfiguration.

mod built_in;

use serde_json::Value;

pub use built_in::built_in;

use super::declared::DeclaredStrategy;
use crate::{
    print::{self, AGE, NAME, column},
    validate::{Errors, Path, counter, fields, names, required_text},
    value::{flag, get, get_mut, has, int, list, set_default, set_default_int, text},
};

/// Bounds the work of choosing a queue, whatever `handSize` a level asks for.
pub const MAX_HAND_SIZE: usize = 16;

const SPEC: Path<'static> = Path::root("spec");
const QUEUING: &str = "limitResponse.queuing";
const VERBS: [&str; 10] = [
    "*",
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "proxy",
    "update",
    "watch",
];

pub(crate) const FLOW_SCHEMA: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    status: Some(fields::conditions),
    defaults: |object| {
        if let Some(spec) = get_mut(object, "spec") {
            set_default_int(spec, "matchingPrecedence", 1000);
        }
    },
    validate: |errors, object, _| flow_schema(errors, &object["spec"], text(object, "metadata.name")),
    columns: &[
        NAME,
        column(
            "PriorityLevel",
            "string",
            "The priority level of matching requests.",
        ),
        column(
            "MatchingPrecedence",
            "string",
            "The lowest number that matches wins.",
        ),
        column(
            "DistinguisherMethod",
            "string",
            "How requests are divided into flows.",
        ),
        AGE,
        column(
            "MissingPL",
            "string",
            "Whether the priority level does not exist.",
        ),
    ],
    cells: |object| {
        let dangling = list(object, "status.conditions")
            .iter()
            .find(|condition| text(condition, "type") == "Dangling");
        vec![
            text(object, "spec.priorityLevelConfiguration.name").into(),
            int(object, "spec.matchingPrecedence").unwrap_or_default().into(),
            print::text_or(object, "spec.distinguisherMethod.type", "<none>"),
            dangling.map_or("?", |condition| text(condition, "status")).into(),
        ]
    },
    ..DeclaredStrategy::CLUSTER
};

pub(crate) const PRIORITY_LEVEL: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    status: Some(fields::conditions),
    defaults: level_defaults,
    validate: |errors, object, _| priority_level(errors, &object["spec"], text(object, "metadata.name")),
    columns: &[
        NAME,
        column("Type", "string", "Limited or Exempt."),
        column(
            "NominalConcurrencyShares",
            "string",
            "The share of the server's concurrency.",
        ),
        column("Queues", "string", "The number of queues."),
        column("HandSize", "string", "The number of queues that a flow may use."),
        column(
            "QueueLengthLimit",
            "string",
            "The most requests that wait in a queue.",
        ),
        AGE,
    ],
    cells: |object| {
        let limited = &object["spec"]["limited"];
        let queuing = &limited["limitResponse"]["queuing"];
        let number = |of: &Value, field: &str| get(of, field).cloned().unwrap_or_else(|| "<none>".into());
        vec![
            text(object, "spec.type").into(),
            number(limited, "nominalConcurrencyShares"),
            number(queuing, "queues"),
            number(queuing, "handSize"),
            number(queuing, "queueLengthLimit"),
        ]
    },
    ..DeclaredStrategy::CLUSTER
};

fn flow_schema(errors: &mut Errors, spec: &Value, name: &str) {
    if int(spec, "matchingPrecedence") == Some(1) && name != "exempt" {
        errors.invalid(
            &SPEC.field("matchingPrecedence"),
            1,
            "only the schema named 'exempt' may have matchingPrecedence 1",
        );
    }
    errors.within(
        &SPEC.field("matchingPrecedence"),
        int(spec, "matchingPrecedence"),
        1,
        10_000,
    );
    fields::member(
        errors,
        &SPEC,
        spec,
        "distinguisherMethod",
        |errors, path, method| {
            fields::supported(errors, path, method, "type", &["ByNamespace", "ByUser"]);
        },
    );
    fields::name(
        errors,
        &SPEC,
        spec,
        "priorityLevelConfiguration.name",
        names::dns1123_subdomain,
    );
    fields::each(errors, &SPEC, spec, "rules", rule);
}

fn rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    if list(rule, "subjects").is_empty() {
        errors.required(
            &path.field("subjects"),
            "subjects must contain at least one value",
        );
    }
    fields::each(errors, path, rule, "subjects", subject);
    if list(rule, "resourceRules").is_empty() && list(rule, "nonResourceRules").is_empty() {
        errors.required(
            path,
            "at least one of resourceRules and nonResourceRules has to be non-empty",
        );
    }
    fields::each(errors, path, rule, "resourceRules", |errors, path, rule| {
        matchers(errors, path, rule, &["verbs", "apiGroups", "resources"]);
        fields::each_name(errors, path, rule, "namespaces", namespace_pattern);
        if !flag(rule, "clusterScope") || has(rule, "namespaces") {
            matchers(errors, path, rule, &["namespaces"]);
        }
    });
    fields::each(errors, path, rule, "nonResourceRules", |errors, path, rule| {
        matchers(errors, path, rule, &["verbs", "nonResourceURLs"]);
        fields::each_name(errors, path, rule, "nonResourceURLs", url_pattern);
    });
}

/// Requires each of these lists to hold either `*` or some values.
fn matchers(errors: &mut Errors, path: &Path<'_>, rule: &Value, lists: &[&str]) {
    for &field in lists {
        let at = path.field(field);
        let values = list(rule, field);
        if values.is_empty() {
            errors.required(&at, &format!("{field} must contain at least one value"));
        } else if values.len() > 1 && values.iter().any(|value| value == "*") {
            errors.invalid(
                &at,
                values.to_vec(),
                &format!("if '*' is present, must not specify other {field}"),
            );
        } else if field == "verbs" {
            values
                .iter()
                .for_each(|verb| errors.enumerated(&at, Some(verb), &VERBS));
        }
    }
}

fn subject(errors: &mut Errors, path: &Path<'_>, subject: &Value) {
    const KINDS: [(&str, &str); 3] = [
        ("Group", "group"),
        ("ServiceAccount", "serviceAccount"),
        ("User", "user"),
    ];
    fields::supported(errors, path, subject, "kind", &KINDS.map(|(kind, _)| kind));
    if KINDS.iter().all(|(kind, _)| *kind != text(subject, "kind")) {
        return;
    }
    for (kind, field) in KINDS {
        let at = path.field(field);
        if text(subject, "kind") == kind {
            if !has(subject, field) {
                errors.required(&at, &format!("{field} is required when subject kind is '{kind}'"));
                continue;
            }
            required_text(errors, &at, &subject[field], "name");
            if kind == "ServiceAccount" {
                if !matches!(text(&subject[field], "name"), "" | "*") {
                    fields::optional_name(errors, &at, &subject[field], "name", names::dns1123_subdomain);
                }
                fields::name(errors, &at, &subject[field], "namespace", names::dns1123_label);
            }
        } else if has(subject, field) {
            errors.forbidden(
                &at,
                &format!("{field} is forbidden when subject kind is not '{kind}'"),
            );
        }
    }
}

fn level_defaults(object: &mut Value) {
    for (path, shares) in [("spec.exempt", 0), ("spec.limited", 30)] {
        let Some(level) = get_mut(object, path) else {
            continue;
        };
        set_default(level, "nominalConcurrencyShares", shares);
        set_default(level, "lendablePercent", 0);
        if let Some(queuing) = get_mut(level, QUEUING) {
            set_default_int(queuing, "handSize", 8);
            set_default_int(queuing, "queues", 64);
            set_default_int(queuing, "queueLengthLimit", 50);
        }
    }
}

fn priority_level(errors: &mut Errors, spec: &Value, name: &str) {
    if (text(spec, "type") == "Exempt") != (name == "exempt") {
        errors.invalid(
            &SPEC.field("type"),
            text(spec, "type"),
            "must be 'Exempt' if and only if `name` is 'exempt'",
        );
    }
    fields::supported(errors, &SPEC, spec, "type", &["Exempt", "Limited"]);
    if text(spec, "type") == "Limited" && !has(spec, "limited") {
        errors.required(&SPEC.field("limited"), "must not be empty when type is Limited");
    }
    for (kind, field) in [("Exempt", "exempt"), ("Limited", "limited")] {
        fields::member(errors, &SPEC, spec, field, |errors, path, level| {
            if text(spec, "type") != kind {
                errors.forbidden(path, &format!("must be nil if the type is not {kind}"));
            }
            counter(errors, path, level, "nominalConcurrencyShares");
            counter(errors, path, level, "borrowingLimitPercent");
            errors.within(
                &path.field("lendablePercent"),
                int(level, "lendablePercent"),
                0,
                100,
            );
            fields::member(errors, path, level, "limitResponse", limit_response);
        });
    }
}

fn limit_response(errors: &mut Errors, path: &Path<'_>, response: &Value) {
    fields::supported(errors, path, response, "type", &["Queue", "Reject"]);
    let at = path.field("queuing");
    match (text(response, "type"), get(response, "queuing")) {
        ("Reject", Some(_)) => {
            errors.forbidden(&at, "must be nil if limited.limitResponse.type is not Limited")
        }
        ("Queue", None) => errors.required(&at, "must not be empty if limited.limitResponse.type is Limited"),
        (_, Some(queuing)) => {
            for field in ["queueLengthLimit", "queues", "handSize"] {
                fields::positive(errors, &at, queuing, field);
            }
            sharding(errors, &at, queuing);
            if let (Some(hand), Some(queues)) = (int(queuing, "handSize"), int(queuing, "queues"))
                && hand > queues
            {
                errors.invalid(
                    &at.field("handSize"),
                    hand,
                    &format!("should not be greater than queues ({queues})"),
                );
            }
        }
        _ => {}
    }
}

/// Requires that one hash has enough bits to deal a hand of queues (shuffle sharding).
fn sharding(errors: &mut Errors, path: &Path<'_>, queuing: &Value) {
    const MAX_QUEUES: i64 = 10_000_000;
    const MAX_BITS: f64 = 60.0;
    let [queues, hand] = ["queues", "handSize"].map(|field| int(queuing, field).unwrap_or_default());
    if queues > MAX_QUEUES {
        errors.invalid(
            &path.field("queues"),
            queues,
            &format!("must not be greater than {MAX_QUEUES}"),
        );
    }
    if hand <= queues && (queues as f64).log2() * hand as f64 > MAX_BITS {
        let bits = format!("required entropy bits of deckSize {queues} and handSize {hand}");
        errors.invalid(
            &path.field("handSize"),
            hand,
            &format!("{bits} should not be greater than {MAX_BITS}"),
        );
    }
}

fn namespace_pattern(name: &str) -> Vec<String> {
    if name == "*" {
        return Vec::new();
    }
    names::dns1123_label(name)
        .into_iter()
        .map(|problem| format!("each member of this list must be '*' or a DNS-1123 label; {problem}"))
        .collect()
}

fn url_pattern(url: &str) -> Vec<String> {
    let problem = match url {
        "*" => return Vec::new(),
        "" => "must not be empty",
        _ if !url.starts_with('/') => "must start with slash",
        _ if url.contains(' ') => "must not contain white-space",
        _ if url.contains("//") => "must not contain double slash",
        _ if url.strip_suffix("/*").unwrap_or(url).contains('*') => "wildcard can only do suffix matching",
        _ => return Vec::new(),
    };
    vec![problem.into()]
}

//! The audit policy: the first rule that matches a request sets its level.

use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::Value;
use skiff_auth::User;
use skiff_formats::{json::list, yaml};

use crate::request::RequestInfo;

/// The audit level of a request. Each level includes the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, serde::Serialize)]
pub(super) enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

/// Why a policy is invalid.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// The file cannot be read.
    #[error("read the file")]
    Read(#[source] std::io::Error),
    /// The YAML is malformed or does not match the schema.
    #[error("invalid policy: {0}")]
    Syntax(String),
    /// The document is of another kind.
    #[error("it is {0:?}, not audit.k8s.io/v1 Policy")]
    Kind(String),
    /// The policy has no rules.
    #[error("it has no rules")]
    Empty,
    /// A rule is invalid.
    #[error("rule {number}: {reason}")]
    Rule {
        /// Counted from 1.
        number: usize,
        /// The fault in the rule.
        reason: String,
    },
}

const STAGES: [&str; 4] = ["RequestReceived", "ResponseStarted", "ResponseComplete", "Panic"];

/// An audit policy. Unknown fields are refused, as in Kubernetes: a rule with a misspelled condition would
/// match everything.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Policy {
    #[serde(default, deserialize_with = "or_default")]
    api_version: String,
    #[serde(default, deserialize_with = "or_default")]
    kind: String,
    /// `metadata` is accepted, as in every object, and ignored.
    #[serde(default, rename = "metadata")]
    _metadata: IgnoredAny,
    #[serde(default, deserialize_with = "or_default")]
    rules: Vec<Rule>,
    #[serde(default, deserialize_with = "or_default")]
    omit_stages: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    omit_managed_fields: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default, deserialize_with = "or_default")]
    users: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    user_groups: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    verbs: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    resources: Vec<Resources>,
    #[serde(default, deserialize_with = "or_default")]
    namespaces: Vec<String>,
    #[serde(default, deserialize_with = "or_default", rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    omit_stages: Vec<String>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Resources {
    #[serde(default, deserialize_with = "or_default")]
    group: String,
    #[serde(default, deserialize_with = "or_default")]
    resources: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    resource_names: Vec<String>,
}

/// Reads a key without a value as if it were absent.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(source: D) -> Result<T, D::Error> {
    Option::deserialize(source).map(Option::unwrap_or_default)
}

/// The policy's decision for one request.
pub(super) struct AuditDecision {
    pub(super) level: Level,
    omit_stages: Vec<String>,
    omit_managed_fields: bool,
}

impl AuditDecision {
    /// Whether a stage is logged.
    pub(super) fn wants(&self, stage: &str) -> bool {
        self.level > Level::None && !self.omit_stages.iter().any(|omitted| omitted == stage)
    }

    /// Returns an object without the fields that the policy omits.
    pub(super) fn trimmed(&self, mut object: Value) -> Value {
        if self.omit_managed_fields {
            let trim = |object: &mut Value| {
                if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.remove("managedFields");
                }
            };
            trim(&mut object);
            if let Some(Value::Array(items)) = object.get_mut("items") {
                items.iter_mut().for_each(trim);
            }
        }
        object
    }
}

/// Turns the numbers in lists into strings, because a user or a namespace may be named `2024`.
fn quote_listed_numbers(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(quote_listed_numbers),
        Value::Array(items) => {
            for item in items {
                match item {
                    Value::Number(number) => *item = number.to_string().into(),
                    _ => quote_listed_numbers(item),
                }
            }
        }
        _ => {}
    }
}

impl Policy {
    pub(super) fn parse(text: impl AsRef<[u8]>) -> Result<Self, PolicyError> {
        let syntax = |error: yaml::Error| PolicyError::Syntax(error.to_string());
        let (mut document, problems) = yaml::parse::<Value>(text.as_ref()).map_err(syntax)?;
        quote_listed_numbers(&mut document);
        // Each rule is first read alone, so that an error can name it.
        for (rule, number) in list(&document, "rules").iter().zip(1..) {
            if let Err(error) = Rule::deserialize(rule) {
                let reason = error.to_string();
                return Err(PolicyError::Rule { number, reason });
            }
        }
        let policy = Self::deserialize(document).map_err(|error| syntax(error.into()))?;
        for problem in problems {
            tracing::warn!(problem, "part of the audit policy is ignored");
        }
        if policy.kind != "Policy" || policy.api_version != "audit.k8s.io/v1" {
            return Err(PolicyError::Kind(format!(
                "{} {}",
                policy.api_version, policy.kind
            )));
        }
        if policy.rules.is_empty() {
            return Err(PolicyError::Empty);
        }
        let unknown = |stages: &[String]| {
            stages
                .iter()
                .find(|stage| !STAGES.contains(&stage.as_str()))
                .cloned()
        };
        for (index, rule) in policy.rules.iter().enumerate() {
            let wrong = |reason: String| PolicyError::Rule {
                number: index + 1,
                reason,
            };
            if let Some(stage) = unknown(&rule.omit_stages) {
                return Err(wrong(format!("{stage:?} is not a stage")));
            }
            let selects_objects = !rule.resources.is_empty() || !rule.namespaces.is_empty();
            if selects_objects && !rule.non_resource_urls.is_empty() {
                return Err(wrong(
                    "a rule cannot apply to both resources and non-resource URLs".into(),
                ));
            }
        }
        if let Some(stage) = unknown(&policy.omit_stages) {
            return Err(PolicyError::Syntax(format!("{stage:?} is not a stage")));
        }
        Ok(policy)
    }

    /// Returns the decision of the first matching rule. If none matches, nothing is logged.
    pub(super) fn decide(&self, user: &User, info: &RequestInfo) -> AuditDecision {
        let Some(rule) = self.rules.iter().find(|rule| rule.matches(user, info)) else {
            return AuditDecision {
                level: Level::None,
                omit_stages: Vec::new(),
                omit_managed_fields: false,
            };
        };
        // A catch-all rule must not log secrets: only a rule that names their resource does. A non-resource
        // path cannot be named that way, and may return the cluster's keys; Kubernetes logs only the bodies
        // of resources.
        let level = if !info.is_resource || holds_secrets(info) && !rule.names(info) {
            rule.level.min(Level::Metadata)
        } else {
            rule.level
        };
        AuditDecision {
            level,
            omit_stages: self
                .omit_stages
                .iter()
                .chain(&rule.omit_stages)
                .cloned()
                .collect(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        }
    }
}

/// Whether the body of a request or of its response is secret.
fn holds_secrets(info: &RequestInfo) -> bool {
    match (info.group.as_str(), info.resource.as_str()) {
        ("", "secrets") | ("authentication.k8s.io", "tokenreviews") => true,
        ("", "serviceaccounts") => info.subresource == "token",
        _ => false,
    }
}

fn is_in(list: &[String], text: &str) -> bool {
    list.is_empty() || list.iter().any(|entry| entry == text)
}

impl Rule {
    fn matches(&self, user: &User, info: &RequestInfo) -> bool {
        if !is_in(&self.users, &user.name) || !is_in(&self.verbs, info.verb) {
            return false;
        }
        if !self.user_groups.is_empty() && !self.user_groups.iter().any(|group| user.is_in(group)) {
            return false;
        }
        if info.is_resource {
            if !self.non_resource_urls.is_empty() || !is_in(&self.namespaces, &info.namespace) {
                return false;
            }
            return self.resources.is_empty() || self.resources.iter().any(|entry| entry.matches(info));
        }
        if !self.resources.is_empty() || !self.namespaces.is_empty() {
            return false;
        }
        self.non_resource_urls.is_empty() || self.non_resource_urls.iter().any(|url| is_url(url, &info.path))
    }

    /// Whether the rule names this resource explicitly, and not by a wildcard.
    fn names(&self, info: &RequestInfo) -> bool {
        self.resources.iter().any(|entry| {
            entry.group == info.group
                && entry
                    .resources
                    .iter()
                    .any(|name| name.split('/').next() == Some(&info.resource))
        })
    }
}

impl Resources {
    fn matches(&self, info: &RequestInfo) -> bool {
        if self.group != info.group && self.group != "*" {
            return false;
        }
        if !is_in(&self.resource_names, &info.name) {
            return false;
        }
        if self.resources.is_empty() {
            return true;
        }
        let combined = format!("{}/{}", info.resource, info.subresource);
        self.resources.iter().any(|entry| {
            entry == "*"
                || (info.subresource.is_empty() && *entry == info.resource)
                || *entry == combined
                || entry
                    .strip_prefix("*/")
                    .is_some_and(|sub| sub == info.subresource)
                || entry
                    .strip_suffix("/*")
                    .is_some_and(|resource| resource == info.resource)
        })
    }
}

/// Matches a path. A trailing `*` is a wildcard.
fn is_url(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => pattern == path,
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::request::query::Query;

    const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: None
  users: ['system:kube-scheduler']
- level: None
  nonResourceURLs: ['/healthz*', /version]
- level: RequestResponse
  resources:
  - group: ''
    resources: [secrets]
  namespaces: [asked]
- level: RequestResponse
  verbs: [create, update]
- level: Request
  resources:
  - group: apps
    resources: ['deployments/*']
- level: Metadata
  userGroups: ['system:authenticated']
";

    fn level(user: &User, method: Method, path: &str) -> Level {
        let policy = Policy::parse(POLICY).unwrap();
        policy
            .decide(user, &RequestInfo::parse(&method, path, &Query::parse("")))
            .level
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let jane = User::authenticated("jane", &[]);
        let maps = "/api/v1/namespaces/a/configmaps";
        assert_eq!(level(&jane, Method::POST, maps), Level::RequestResponse);
        assert_eq!(level(&jane, Method::GET, maps), Level::Metadata);
        assert_eq!(level(&User::anonymous(), Method::GET, maps), Level::None);
        let scheduler = User::authenticated("system:kube-scheduler", &[]);
        assert_eq!(level(&scheduler, Method::POST, maps), Level::None);
        assert_eq!(level(&jane, Method::GET, "/healthz/etcd"), Level::None);
        assert_eq!(level(&jane, Method::GET, "/version"), Level::None);
        assert_eq!(level(&jane, Method::GET, "/metrics"), Level::Metadata);
        let scale = "/apis/apps/v1/namespaces/a/deployments/web/scale";
        assert_eq!(level(&jane, Method::PATCH, scale), Level::Request);
    }

    #[test]
    fn secrets_are_written_down_only_when_a_rule_names_them() {
        let jane = User::authenticated("jane", &[]);
        let secrets = |ns: &str| format!("/api/v1/namespaces/{ns}/secrets");
        assert_eq!(level(&jane, Method::POST, &secrets("a")), Level::Metadata);
        assert_eq!(
            level(&jane, Method::POST, &secrets("asked")),
            Level::RequestResponse
        );
        let token = "/api/v1/namespaces/a/serviceaccounts/default/token";
        assert_eq!(level(&jane, Method::POST, token), Level::Metadata);
    }

    #[test]
    fn bodies_of_what_is_no_resource_are_not_written_down() {
        let all = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse}]}";
        let policy = Policy::parse(all).unwrap();
        let level = |path| {
            let info = RequestInfo::parse(&Method::POST, path, &Query::parse(""));
            policy.decide(&User::anonymous(), &info).level
        };
        assert_eq!(level("/api/v1/namespaces/a/pods"), Level::RequestResponse);
        // The response to a member's join contains all private keys.
        assert_eq!(level(crate::members::JOIN_PATH), Level::Metadata);
    }

    #[test]
    fn stages_and_managed_fields_are_left_out_as_asked() {
        let policy = Policy::parse(
            "{apiVersion: audit.k8s.io/v1, kind: Policy, metadata: {name: a}, omitManagedFields: true, rules: [{level: Request, \
             omitStages: [ResponseStarted]}]}",
        )
        .unwrap();
        let info = RequestInfo::parse(&Method::GET, "/api/v1/pods", &Query::parse(""));
        let decision = policy.decide(&User::anonymous(), &info);
        assert!(decision.wants("RequestReceived") && !decision.wants("ResponseStarted"));
        let list = serde_json::json!({"items": [{"metadata": {"name": "a", "managedFields": []}}]});
        assert_eq!(
            decision.trimmed(list)["items"][0]["metadata"],
            serde_json::json!({"name": "a"})
        );
    }

    #[test]
    fn a_key_without_a_value_is_absent_and_a_repeated_key_has_its_last_value() {
        let text = "apiVersion: audit.k8s.io/v1\nkind: Policy\nmetadata:\nomitStages:\nrules:\n\
            - level: None\n  level: Request\n  users:\n  namespaces: [123]\n  resources:\n  - group:\n---\n";
        let info = RequestInfo::parse(&Method::GET, "/api/v1/namespaces/123/pods", &Query::parse(""));
        let decision = Policy::parse(text).unwrap().decide(&User::anonymous(), &info);
        assert_eq!(decision.level, Level::Request);
    }

    #[test]
    fn a_name_may_be_a_number() {
        let policy = Policy::parse(
            "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None, namespaces: [2024]}]}",
        );
        assert_eq!(policy.unwrap().rules[0].namespaces, ["2024"]);
    }

    #[test]
    fn what_is_no_policy_is_refused_with_the_reason() {
        for (text, part) in [
            ("rules: [", "invalid policy"),
            ("{apiVersion: v1, kind: Pod}", "not audit.k8s.io/v1"),
            ("{apiVersion: audit.k8s.io/v1, kind: Policy}", "no rules"),
            (
                "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Much}]}",
                "rule 1: unknown variant `Much`, expected one of `None`, `Metadata`",
            ),
            (
                "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None, users: jane}]}",
                "rule 1: invalid type: string \"jane\", expected a sequence",
            ),
            (
                "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None, omitStages: [Late]}]}",
                "rule 1",
            ),
            (
                "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None, user: [jane]}]}",
                "`user`",
            ),
        ] {
            let error = Policy::parse(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}

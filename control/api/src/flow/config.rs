//! FlowSchemas and PriorityLevelConfigurations, in the form in which requests are matched against them.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use http::HeaderValue;
use serde::Deserialize;
use serde_json::Value;
use skiff_auth::User;
use skiff_resources::{
    kinds::flow_control::MAX_HAND_SIZE,
    value::{get, int, text},
};

use super::seats::{Limits, Queuing};
use crate::{
    request::RequestInfo,
    storage::{DerivedCache, Storage},
};

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
/// The seats that the levels share. Kubernetes: 400 for reads plus 200 for writes.
const TOTAL_SEATS: usize = 600;

type Objects = Arc<Vec<Arc<Value>>>;

/// The stored configuration.
pub(super) struct Sources([DerivedCache<Vec<Arc<Value>>>; 2]);

impl Default for Sources {
    fn default() -> Self {
        Self(
            ["flowschemas", "prioritylevelconfigurations"]
                .map(|plural| DerivedCache::new(GROUP, plural, <[_]>::to_vec)),
        )
    }
}

impl Sources {
    /// Returns the stored configuration, unless it is still `current`.
    pub fn changed(&self, storage: &Storage, current: Option<&Config>) -> Option<Config> {
        // These reads fail only when the store is closed. The current configuration then stays.
        let objects = [self.0[0].get(storage).ok()?, self.0[1].get(storage).ok()?];
        let is_same = |config: &Config| {
            config
                .objects
                .iter()
                .zip(&objects)
                .all(|(a, b)| Arc::ptr_eq(a, b))
        };
        (!current.is_some_and(is_same)).then(|| Config::new(objects))
    }
}

/// The configuration in effect.
pub(super) struct Config {
    objects: [Objects; 2],
    /// In matching order.
    schemas: Vec<Arc<Schema>>,
    /// The levels that are not exempt.
    pub levels: Vec<Limits>,
}

impl Config {
    /// Takes FlowSchemas and priority levels, each sorted by name. A FlowSchema whose level is missing is
    /// ignored.
    fn new(objects: [Objects; 2]) -> Self {
        let [schemas, levels] = &objects;
        let mut schemas: Vec<_> = schemas.iter().collect();
        schemas.sort_by_key(|schema| int(schema, "spec.matchingPrecedence"));
        let schemas = schemas
            .into_iter()
            .filter_map(|schema| Schema::new(schema, levels));
        let shares = |level: &Arc<Value>| number(level, "spec.limited.nominalConcurrencyShares");
        let all_shares = levels.iter().map(shares).sum::<usize>().max(1);
        let limits = levels.iter().filter_map(|level| {
            let limited = get(level, "spec.limited")?;
            let nominal = (TOTAL_SEATS * shares(level)).div_ceil(all_shares);
            let part = |field| nominal.saturating_mul(number(limited, field)) / 100;
            Some(Limits {
                name: text(level, "metadata.name").into(),
                nominal,
                lendable: part("lendablePercent"),
                may_borrow: get(limited, "borrowingLimitPercent")
                    .map_or(TOTAL_SEATS, |_| part("borrowingLimitPercent")),
                queuing: get(limited, "limitResponse.queuing").map(|queuing| Queuing {
                    queues: number(queuing, "queues").max(1) as u64,
                    hand_size: number(queuing, "handSize").clamp(1, MAX_HAND_SIZE),
                    length: number(queuing, "queueLengthLimit"),
                }),
            })
        });
        Self {
            schemas: schemas.map(Arc::new).collect(),
            levels: limits.collect(),
            objects,
        }
    }

    /// Whether a FlowSchema of this name is in effect, and leads to this level.
    pub fn has(&self, name: &str, level: &str) -> bool {
        self.schemas
            .iter()
            .any(|schema| schema.name == name && schema.level == level)
    }

    /// Returns the first FlowSchema that matches.
    pub fn classify(&self, user: &User, info: &RequestInfo) -> Option<&Arc<Schema>> {
        let matches = |schema: &&Arc<Schema>| schema.rules.iter().any(|rule| rule.matches(user, info));
        self.schemas.iter().find(matches)
    }
}

fn number(object: &Value, path: &str) -> usize {
    int(object, path)
        .and_then(|number| number.try_into().ok())
        .unwrap_or(0)
}

/// A FlowSchema with its priority level.
pub(super) struct Schema {
    pub name: String,
    pub uid: HeaderValue,
    pub level: String,
    pub level_uid: HeaderValue,
    pub is_exempt: bool,
    distinguisher: Option<Distinguisher>,
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
enum Distinguisher {
    ByUser,
    ByNamespace,
}

impl Schema {
    fn new(schema: &Value, levels: &[Arc<Value>]) -> Option<Self> {
        let wanted = text(schema, "spec.priorityLevelConfiguration.name");
        let level = levels
            .iter()
            .find(|level| text(level, "metadata.name") == wanted)?;
        let uid = |object| HeaderValue::from_str(text(object, "metadata.uid")).ok();
        Some(Self {
            name: text(schema, "metadata.name").into(),
            uid: uid(schema)?,
            level: wanted.into(),
            level_uid: uid(level)?,
            is_exempt: text(level, "spec.type") == "Exempt",
            distinguisher: Distinguisher::deserialize(&schema["spec"]["distinguisherMethod"]["type"]).ok(),
            // A schema without rules matches no request, so it is left out.
            rules: Vec::deserialize(&schema["spec"]["rules"]).ok()?,
        })
    }

    /// Returns the hash of a request's flow.
    pub fn flow(&self, user: &User, info: &RequestInfo) -> u64 {
        let distinguisher = match self.distinguisher {
            Some(Distinguisher::ByUser) => &user.name,
            Some(Distinguisher::ByNamespace) => &info.namespace,
            None => "",
        };
        let mut hasher = DefaultHasher::new();
        (&self.name, distinguisher).hash(&mut hasher);
        hasher.finish()
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Vec<ResourceRule>,
    non_resource_rules: Vec<PathRule>,
}

/// Validation leaves exactly one of these.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Subject {
    user: Option<Name>,
    group: Option<Name>,
    service_account: Option<Name>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Name {
    name: String,
    namespace: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Option<Vec<String>>,
    cluster_scope: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PathRule {
    verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    paths: Vec<String>,
}

impl Rule {
    fn matches(&self, user: &User, info: &RequestInfo) -> bool {
        self.subjects.iter().any(|subject| subject.matches(user))
            && if info.is_resource {
                self.resource_rules.iter().any(|rule| rule.matches(info))
            } else {
                self.non_resource_rules.iter().any(|rule| rule.matches(info))
            }
    }
}

impl Subject {
    fn matches(&self, user: &User) -> bool {
        let is_account = |wanted: &Name| {
            user.service_account()
                .is_some_and(|(namespace, name)| namespace == wanted.namespace && covers(&wanted.name, name))
        };
        let is_member = |group: &Name| group.name == "*" || user.is_in(&group.name);
        self.user.iter().any(|wanted| covers(&wanted.name, &user.name))
            || self.group.iter().any(is_member)
            || self.service_account.iter().any(is_account)
    }
}

impl ResourceRule {
    fn matches(&self, info: &RequestInfo) -> bool {
        let is_resource = |wanted: &String| {
            wanted == "*"
                || wanted.split_once('/').unwrap_or((wanted, "")) == (&info.resource, &info.subresource)
        };
        lists(&self.verbs, info.verb)
            && lists(&self.api_groups, &info.group)
            && self.resources.iter().any(is_resource)
            && if info.namespace.is_empty() {
                self.cluster_scope
            } else {
                lists(self.namespaces.as_deref().unwrap_or_default(), &info.namespace)
            }
    }
}

impl PathRule {
    /// A path covers itself and everything below it.
    fn matches(&self, info: &RequestInfo) -> bool {
        let is_path = |wanted: &String| {
            let rest = info
                .path
                .strip_prefix(wanted.trim_end_matches('*').trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        lists(&self.verbs, info.verb) && self.paths.iter().any(is_path)
    }
}

fn covers(wanted: &str, value: &str) -> bool {
    wanted == "*" || wanted == value
}

fn lists(wanted: &[String], value: &str) -> bool {
    wanted.iter().any(|wanted| covers(wanted, value))
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::request::query::Query;

    fn built_in() -> Config {
        let of_kind = |kind: &str| {
            let objects = skiff_resources::kinds::flow_control::built_in()
                .into_iter()
                .map(|mut object| {
                    let ty =
                        skiff_schema::lookup(text(&object, "apiVersion"), text(&object, "kind")).unwrap();
                    skiff_schema::canonicalize(&mut object, ty);
                    object
                });
            Arc::new(
                objects
                    .filter(|object| object["kind"] == kind)
                    .map(Arc::new)
                    .collect(),
            )
        };
        Config::new(["FlowSchema", "PriorityLevelConfiguration"].map(of_kind))
    }

    #[test]
    fn the_built_in_schemas_separate_heartbeats_elections_and_workloads() {
        let config = built_in();
        let node = User::authenticated("system:node:a", &["system:nodes"]);
        let account = |name: &str| {
            User::authenticated(
                format!("system:serviceaccount:{name}"),
                &["system:serviceaccounts"],
            )
        };
        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/a";
        for (user, path, level) in [
            (
                &User::authenticated("root", &["system:masters"]),
                "/api/v1/pods",
                "exempt",
            ),
            (&User::anonymous(), "/readyz", "exempt"),
            (&User::anonymous(), "/readyz/ping", "exempt"),
            (&User::anonymous(), "/readyzz", "global-default"),
            (&node, lease, "node-high"),
            (&node, "/api/v1/nodes/a/status", "node-high"),
            (&node, "/api/v1/nodes/a/proxy", "system"),
            (&node, "/api/v1/pods", "system"),
            (&account("kube-system:x"), lease, "leader-election"),
            (&account("kube-system:x"), "/api/v1/pods", "workload-high"),
            (&account("shop:x"), lease, "workload-low"),
            (&User::authenticated("ann", &[]), "/api/v1/pods", "global-default"),
        ] {
            let info = RequestInfo::parse(&Method::GET, path, &Query::parse(""));
            let schema = config.classify(user, &info).unwrap();
            assert_eq!(schema.level, level, "{} {path}", user.name);
        }
    }

    #[test]
    fn the_lowest_precedence_whose_subject_and_scope_match_chooses_the_level() {
        use serde_json::json;
        let level = |name: &str, spec: Value| {
            Arc::new(json!({"metadata": {"name": name, "uid": name}, "spec": spec}))
        };
        let limited = |shares: u32, lendable: u32| json!({"type": "Limited", "limited": {"nominalConcurrencyShares": shares, "lendablePercent": lendable}});
        let levels = vec![
            level("a", limited(10, 50)),
            level("b", limited(20, 10)),
            level("c", json!({"type": "Exempt"})),
        ];
        let schema = |name: &str, precedence: u32, subject: Value, has_cluster_scope: bool| {
            let rule = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"],
                "clusterScope": has_cluster_scope});
            Arc::new(
                json!({"metadata": {"name": name, "uid": name}, "spec": {"matchingPrecedence": precedence,
                "priorityLevelConfiguration": {"name": name}, "rules": [{"subjects": [subject], "resourceRules": [rule]}]}}),
            )
        };
        let schemas = vec![
            schema("a", 30, json!({"group": {"name": "*"}}), true),
            schema(
                "b",
                20,
                json!({"serviceAccount": {"namespace": "shop", "name": "web"}}),
                false,
            ),
            schema("c", 10, json!({"group": {"name": "ops"}}), true),
        ];
        let config = Config::new([Arc::new(schemas), Arc::new(levels)]);
        let seats = config.levels.iter().map(|level| (level.nominal, level.lendable));
        assert_eq!(Vec::from_iter(seats), [(200, 100), (400, 40)]);
        let pods = "/api/v1/namespaces/x/pods";
        for (account, group, path, expected) in [
            ("shop:web", "dev", pods, ("b", false)),
            ("shop:web", "dev", "/api/v1/nodes", ("a", false)),
            ("shop:db", "dev", pods, ("a", false)),
            ("bank:web", "dev", pods, ("a", false)),
            ("shop:web", "ops", pods, ("c", true)),
        ] {
            let user = User::authenticated(format!("system:serviceaccount:{account}"), &[group]);
            let info = RequestInfo::parse(&Method::GET, path, &Query::parse(""));
            let found = config.classify(&user, &info).unwrap();
            assert_eq!(
                (found.level.as_str(), found.is_exempt),
                expected,
                "{account} {group} {path}"
            );
        }
    }

    #[test]
    fn levels_divide_the_seats_by_their_shares() {
        let config = built_in();
        let level = config
            .levels
            .iter()
            .find(|level| &*level.name == "global-default");
        let level = level.unwrap();
        assert_eq!((level.nominal, level.lendable), (49, 24));
        assert!(config.levels.iter().all(|level| &*level.name != "exempt"));
    }

    #[test]
    fn a_rule_matches_only_its_subjects_verbs_resources_and_namespaces() {
        let rule = serde_json::json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}],
            "resourceRules": [{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["a"]}],
            "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/metrics"]}]});
        let rule = Rule::deserialize(rule).unwrap();
        for (user, method, path, is_matched) in [
            ("ann", Method::GET, "/api/v1/namespaces/a/pods", true),
            ("bob", Method::GET, "/api/v1/namespaces/a/pods", false),
            ("ann", Method::POST, "/api/v1/namespaces/a/pods", false),
            ("ann", Method::GET, "/apis/other/v1/namespaces/a/pods", false),
            ("ann", Method::GET, "/api/v1/namespaces/a/secrets", false),
            ("ann", Method::GET, "/api/v1/namespaces/b/pods", false),
            ("ann", Method::GET, "/api/v1/pods", false),
            ("ann", Method::GET, "/metrics", true),
            ("ann", Method::POST, "/metrics", false),
            ("ann", Method::GET, "/version", false),
        ] {
            let info = RequestInfo::parse(&method, path, &Query::parse(""));
            let found = rule.matches(&User::authenticated(user, &[]), &info);
            assert_eq!(found, is_matched, "{user} {method} {path}");
        }
    }

    #[test]
    fn a_rule_whose_namespaces_are_null_is_read() {
        let rule = serde_json::json!({"clusterScope": true, "namespaces": null});
        assert!(ResourceRule::deserialize(rule).unwrap().cluster_scope);
    }
}

//! Fills in the `rules` of aggregated ClusterRoles. Authorization does not wait for this: the API server
//! aggregates the rules itself.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};

use crate::machinery::{self, Client, Object, Outcome, Queue, Worker, selector};

/// The only key.
const ALL: &str = "all";

pub struct Controller {
    client: Client,
    queue: Arc<Queue<&'static str>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        worker
            .process(&self.queue, 1, || vec![ALL], |_| self.reconcile())
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<&'static str>> = Arc::new(Queue::default());
        let q = queue.clone();
        // Any role may aggregate any other, so one reconcile covers all roles.
        client.caches.cluster_roles.listen(move |_, _| q.add(ALL));
        Self { client, queue }
    }

    async fn reconcile(&self) -> Outcome {
        let roles = self.client.caches.cluster_roles.all();
        for role in &roles {
            if let Some(rules) = outdated(role, &roles) {
                let new = ClusterRole {
                    rules: Some(rules),
                    ..(**role).clone()
                };
                self.client.patch(&**role, &new, "").await?;
            }
        }
        Ok(None)
    }
}

/// Returns the aggregated rules of a role, if they differ from its `rules`. Nested aggregation follows with
/// the inner role's next change.
fn outdated(role: &ClusterRole, roles: &[Arc<ClusterRole>]) -> Option<Vec<PolicyRule>> {
    let selectors = role
        .aggregation_rule
        .as_ref()?
        .cluster_role_selectors
        .as_deref()?;
    let selected = selectors.iter().flat_map(|s| {
        roles
            .iter()
            .filter(move |other| selector::matches(s, other.labels()))
    });
    let mut rules: Vec<PolicyRule> = Vec::new();
    for rule in selected
        .filter(|other| other.name() != role.name())
        .flat_map(|other| other.rules.iter().flatten())
    {
        if !rules.contains(rule) {
            rules.push(rule.clone());
        }
    }
    // Order is ignored, or two roles that aggregate each other would never converge.
    let shown = role.rules.as_deref().unwrap_or_default();
    let is_same = shown.len() == rules.len() && shown.iter().all(|rule| rules.contains(rule));
    (!is_same).then_some(rules)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;
    use crate::testing::Cluster;

    fn role(name: &str, labels: Value, takes_in: Option<&str>, verbs: &[&str]) -> Value {
        let rule = |verb: &&str| json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"]});
        let mut role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {"name": name, "labels": labels}, "rules": verbs.iter().map(rule).collect::<Vec<_>>()});
        if let Some(label) = takes_in {
            role["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]});
        }
        role
    }

    #[tokio::test(start_paused = true)]
    async fn a_role_shows_what_it_takes_in_from_others() {
        let mut cluster = Cluster::new();
        let api = cluster.api.clone();
        let verbs = |name: &str| -> Vec<String> {
            let role: ClusterRole = api.one("", name).unwrap();
            role.rules
                .into_iter()
                .flatten()
                .flat_map(|rule| rule.verbs)
                .collect()
        };
        for role in [
            role("admin", json!({}), Some("to-admin"), &["stale"]),
            role("edit", json!({"to-admin": "true"}), Some("to-edit"), &[]),
            role("own", json!({"to-edit": "true"}), None, &["get", "list"]),
            role("other", json!({}), None, &["delete"]),
        ] {
            api.put::<ClusterRole>(role);
        }
        cluster.start();
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!((verbs("admin"), verbs("edit")), (verbs("own"), verbs("own")));
        api.change::<ClusterRole>("", "other", |role| {
            role["metadata"]["labels"] = json!({"to-admin": "true"})
        });
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(verbs("admin"), ["get", "list", "delete"]);
        let writes = api.writes();
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(api.writes(), writes);
        cluster.stop().await;
    }

    #[test]
    fn rules_are_in_the_order_of_the_selectors() {
        let parse = |role: Value| Arc::new(serde_json::from_value::<ClusterRole>(role).unwrap());
        let parts = ["a", "b"].map(|name| parse(role(name, json!({"part": name}), None, &[name])));
        let selectors = ["b", "a"].map(|name| json!({"matchLabels": {"part": name}}));
        let all = parse(json!({"aggregationRule": {"clusterRoleSelectors": selectors}}));
        assert_eq!(outdated(&all, &parts).unwrap()[0].verbs, ["b"]);
    }
}

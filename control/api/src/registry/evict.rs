//! Eviction: a delete that checks the disruption budgets first. Source:
//! `pkg/registry/core/pod/storage/eviction.go`.

use std::sync::Arc;

use serde_json::{Value, json};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_resources::{Part, kinds::pod_disruption_budget::update_condition, selector::LabelSelector};

use super::{DeleteOptions, Preconditions, Registry, RequestContext, Target, managed::Tracking, meta};
use crate::{admission, profile::Plugin, status::Status};

/// The attempts for a pod that changes during its eviction.
const TRIES: usize = 32;

impl Registry {
    /// Evicts a pod.
    ///
    /// # Errors
    /// 429 when a disruption budget does not allow it now, or a volume is to leave the node with the pod.
    pub async fn evict(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        let mut options = options.clone();
        for _ in 0..TRIES {
            let pod = self.get_value(target).await?;
            options.preconditions.check(target, &pod)?;
            // The node's right is checked first, so that a user who may not delete the pod cannot charge the
            // budget.
            if self.runs(Plugin::NodeRestriction) {
                admission::node::check_delete(ctx, target.resource, &pod)?;
            }
            // The uid is pinned, so that a new pod of the same name is not evicted.
            let uid = || meta::uid(&pod).to_owned();
            options.preconditions.uid.get_or_insert_with(uid);
            match self.evict_seen(ctx, target, &pod, &options).await {
                Err(status) if status.code == 409 => {}
                done => return done,
            }
        }
        Err(Status::modified(target.resource, target.name))
    }

    /// Evicts the given revision of a pod.
    ///
    /// # Errors
    /// 409 when the pod has changed since, and the eviction was allowed because of its earlier state.
    async fn evict_seen(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        pod: &Value,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        let is_over = pod.has_ended() || meta::deleting(pod);
        if !is_over && !ctx.dry_run {
            self.hold_for_volumes(pod).await?;
        }
        let mut options = options.clone();
        // A pod that is evicted because it is unready may have become ready meanwhile.
        if !is_over && (pod.phase() == "Pending" || !self.take_from_budget(ctx, target, pod).await?) {
            let seen = meta::text(pod, "metadata.resourceVersion");
            options.preconditions.resource_version = Some(seen.to_owned());
        }
        if !ctx.dry_run && !meta::deleting(pod) {
            self.mark_evicted(ctx, target, &options.preconditions).await?;
            // Marking the pod has checked the preconditions. A marked pod is deleted regardless of later
            // changes.
            options.preconditions.resource_version = None;
        }
        self.delete(ctx, target, &options).await?;
        Ok(())
    }

    /// Records the eviction on the pod, because controllers and Jobs count disruptions separately.
    async fn mark_evicted(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        preconditions: &Preconditions,
    ) -> Result<(), Status> {
        let mark = |old: &Arc<Value>| {
            preconditions.check(target, old)?;
            let mut new = Value::clone(old);
            let condition = json!({"type": "DisruptionTarget", "status": "True",
                "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting"});
            meta::set_pod_condition(&mut new, condition);
            Ok(new)
        };
        self.modify(ctx, target, Part::Status, Tracking::Needed, mark)
            .await
            .map(drop)
    }

    /// Charges the disruption budget. Returns false if the pod is unready and may be evicted without a
    /// charge.
    async fn take_from_budget(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        pod: &Value,
    ) -> Result<bool, Status> {
        let resource = self.built_in("policy", "poddisruptionbudgets")?;
        // As in Kubernetes, a budget with an invalid selector matches no pod.
        let budgets: Vec<_> = self
            .all_or_error(resource, target.namespace)?
            .into_iter()
            .filter(|b| LabelSelector::from_object(b["spec"].get("selector")).is_ok_and(|s| s.matches(pod)))
            .collect();
        let budget = match budgets.as_slice() {
            [] => return Ok(true),
            [one] => one,
            _ => {
                return Err(Status::internal(
                    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
                ));
            }
        };
        if !pod.is_ready() && may_go_unready(budget) {
            return Ok(false);
        }
        let budget_target = Target::new(resource, target.namespace, meta::name(budget));
        self.modify(ctx, &budget_target, Part::Status, Tracking::Needed, |old| {
            let status = &old["status"];
            let allowed = status["disruptionsAllowed"].as_i64().unwrap_or(0);
            let observed = status["observedGeneration"].as_i64().unwrap_or(0);
            let behind = observed < old["metadata"]["generation"].as_i64().unwrap_or(0);
            if behind {
                let message = format!(
                    "The disruption budget {} is still being processed by the server.",
                    meta::name(old)
                );
                return Err(refused(&message).retry_after(10));
            }
            if allowed <= 0 {
                let message = format!(
                    "The disruption budget {} needs {} healthy pods and has {} currently",
                    meta::name(old),
                    status["desiredHealthy"].as_i64().unwrap_or(0),
                    status["currentHealthy"].as_i64().unwrap_or(0)
                );
                return Err(refused(&message));
            }
            let mut new = (**old).clone();
            new["status"]["disruptionsAllowed"] = json!(allowed - 1);
            let now = meta::rfc3339(meta::now());
            if allowed == 1 {
                update_condition(&mut new["status"], None, &now);
            }
            if !new["status"]["disruptedPods"].is_object() {
                new["status"]["disruptedPods"] = json!({});
            }
            new["status"]["disruptedPods"][target.name] = json!(now);
            Ok(new)
        })
        .await?;
        Ok(true)
    }
}

/// Whether the budget lets this unready pod go without counting it.
fn may_go_unready(budget: &Value) -> bool {
    let status = &budget["status"];
    let healthy = status["currentHealthy"].as_i64().unwrap_or(0);
    let desired = status["desiredHealthy"].as_i64().unwrap_or(0);
    match budget["spec"]["unhealthyPodEvictionPolicy"].as_str() {
        Some("AlwaysAllow") => true,
        _ => {
            let observed = status["observedGeneration"].as_i64().unwrap_or(0);
            observed >= budget["metadata"]["generation"].as_i64().unwrap_or(0)
                && desired > 0
                && healthy >= desired
        }
    }
}

fn refused(why: &str) -> Status {
    let message = "Cannot evict pod as it would violate the pod's disruption budget.";
    Status::new(429, "TooManyRequests", message).with_cause("DisruptionBudget", why, "")
}

#[cfg(test)]
mod tests {
    use skiff_auth::{User, token::Tokens};
    use skiff_store::{Compare, Op, Store, Txn};

    use super::*;
    use crate::storage::{Codec, Storage};

    #[tokio::test]
    async fn a_pod_that_has_become_ready_does_not_go_as_one_that_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let config = skiff_store::Config::new(dir.path().join("store"));
        let store = Store::open(config).await.unwrap();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        let codec = Codec::open(None, store.clone()).unwrap();
        let storage = Storage::new(
            store,
            codec,
            Tokens::new(&[key], "https://issuer").unwrap(),
            Default::default(),
        );
        let registry = Registry::new(
            storage,
            crate::dialer::Dialer::new(None, Default::default()).into(),
            "10.96.0.0/24".parse().unwrap(),
        );
        let target = Target {
            resource: registry.built_in("", "pods").unwrap(),
            namespace: "default",
            name: "p",
        };
        let put = |ready: &str, compare| {
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "p", "namespace": "default", "uid": "u"},
                "spec": {"containers": [{"name": "c", "image": "i"}]},
                "status": {"phase": "Pending", "conditions": [{"type": "Ready", "status": ready}]},
            });
            let codec = registry.codec();
            let value = codec.encode(target.resource, &target.key(), &pod).unwrap();
            Txn {
                compare,
                ops: vec![Op::Put(target.key(), value)],
            }
        };
        let write = async |ready: &str| {
            registry.store().commit(put(ready, vec![])).await.unwrap();
            registry.get_value(&target).await.unwrap()
        };
        let seen = write("False").await;
        write("True").await;
        let ctx = RequestContext::internal(User::authenticated("admin", &["system:masters"]), "test");
        let options = DeleteOptions::default();
        let refused = registry.evict_seen(&ctx, &target, &seen, &options).await;
        assert_eq!(refused.unwrap_err().code, 409);
        assert!(!meta::deleting(&registry.get_value(&target).await.unwrap()));
        // The retry evicts the pod, since no budget protects it.
        registry.evict(&ctx, &target, &options).await.unwrap();
        assert!(registry.get_value(&target).await.is_err());

        // A marked pod is deleted regardless of later changes.
        let seen = write("False").await;
        let revision = registry.store().revision();
        let mut evicting = std::pin::pin!(registry.evict_seen(&ctx, &target, &seen, &options));
        // One poll usually ends at the mark. It gets further if the store's thread answers first, and then no
        // pod may be left to change.
        if let std::task::Poll::Ready(evicted) = futures::poll!(&mut evicting) {
            evicted.unwrap();
        } else {
            let mut watch = registry.store().watch(&target.key(), revision).unwrap();
            watch.next().await.unwrap();
            let change = put("True", vec![Compare::Present(target.key())]);
            let changed = registry.store().commit(change).await;
            assert!(matches!(
                changed,
                Ok(_) | Err(skiff_store::Error::Conflict { .. })
            ));
            evicting.await.unwrap();
        }
        assert!(registry.get_value(&target).await.is_err());
    }
}

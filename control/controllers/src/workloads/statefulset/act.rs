//! The writes of the StatefulSet controller to pods and claims, with Kubernetes' events for them.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use skiff_objects::PodFacts as _;

use super::{claims, identity};
use crate::{
    DeleteOptions,
    machinery::{Client, Error, Object, Severity, podcontrol::api_message, replica::Replica},
    network::sleep,
    storage::volume::matching::is_controlled_by,
};

/// Writes on behalf of one set.
pub struct Writer<'a> {
    pub client: &'a Client,
    pub set: &'a StatefulSet,
}

impl Writer<'_> {
    /// Creates a pod after its claims. Does nothing while one of them is being deleted; its removal queues
    /// the set again.
    pub async fn create_pod(&self, pod: &Pod) -> Result<(), Error> {
        let mut existing = identity::claim_templates(self.set).iter().filter_map(|template| {
            let name = identity::claim_name(template, pod.name());
            self.client.caches.claims.get(self.set.namespace(), &name)
        });
        if let Some(claim) = existing.find(|claim| claims::will_be_deleted(claim, self.set, pod.name())) {
            let error = format!("pvc {} is being deleted", claim.name());
            self.failed("FailedCreate", &format!("create Pod {}", pod.name()), &error);
            return Ok(());
        }
        self.create_missing_claims(pod.name()).await?;
        let result = self.client.create(pod).await.map(drop);
        let action = format!("create Pod {}", pod.name());
        self.record(
            ("SuccessfulCreate", "FailedCreate"),
            &action,
            "successful",
            result,
        )
    }

    /// Deletes a pod with its grace period.
    pub async fn delete_pod(&self, pod: &Pod) -> Result<(), Error> {
        let result = self.client.delete(pod, DeleteOptions::default()).await;
        let action = format!("delete Pod {}", pod.name());
        self.record(
            ("SuccessfulDelete", "FailedDelete"),
            &action,
            "successful",
            result,
        )
    }

    /// Restores the identity labels of existing pods and the claims of pending ones.
    pub async fn repair(&self, replicas: &BTreeMap<i64, Replica>) -> Result<(), Error> {
        for (ordinal, Replica { pod, terminating, .. }) in replicas.range(identity::ordinals(self.set)) {
            if *terminating {
                continue;
            }
            if pod.phase() == "Pending" {
                self.create_missing_claims(pod.name()).await?;
            }
            if !identity::has_labels(pod, *ordinal) {
                let mut new = (**pod).clone();
                identity::set_labels(&mut new, *ordinal);
                self.client.patch(&**pod, &new, "").await?;
            }
        }
        Ok(())
    }

    /// Gives the claims the owners that the retention policy asks for. Must succeed before a pod is deleted.
    pub async fn apply_retention_policy(
        &self,
        replicas: &BTreeMap<i64, Replica>,
        may_scale_down: bool,
    ) -> Result<(), Error> {
        let cache = &self.client.caches.claims;
        for Replica { pod, .. } in replicas.values() {
            for template in identity::claim_templates(self.set) {
                if let Some(claim) =
                    cache.get(self.set.namespace(), &identity::claim_name(template, pod.name()))
                {
                    // While a scale-down waits for unavailable pods, the surplus ones may hold the only good
                    // data.
                    let has_begun = may_scale_down || is_controlled_by(&claim, pod);
                    let scaled_down =
                        (has_begun && !self.is_in_range(pod) && !self.is_sleeping(pod)).then_some(&**pod);
                    self.set_owner(&claim, pod.name(), claims::owner(self.set, scaled_down))
                        .await?;
                }
            }
        }
        // A change to `whenDeleted: Retain` also protects the claims that no longer have a pod.
        if claims::owner(self.set, None).is_none() {
            for claim in cache.owned_by(self.set.namespace(), self.set.uid()) {
                if let Some((_, ordinal)) = identity::split(claim.name()) {
                    self.set_owner(&claim, &identity::pod_name(self.set, ordinal), None)
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn set_owner(
        &self,
        claim: &PersistentVolumeClaim,
        pod_name: &str,
        mut owner: Option<OwnerReference>,
    ) -> Result<(), Error> {
        if claims::has_other_controller(claim, self.set, pod_name) && owner.take().is_some() {
            let text = format!(
                "PersistentVolumeClaim {} has another controller, so the retention policy does not apply to it",
                claim.name()
            );
            self.client
                .event(self.set, Severity::Warning, "ConflictingController", text);
        }
        if let Some(new) = claims::with_owner(claim, self.set, pod_name, owner) {
            self.client.patch(claim, &new, "").await?;
        }
        Ok(())
    }

    async fn create_missing_claims(&self, pod_name: &str) -> Result<(), Error> {
        for template in identity::claim_templates(self.set) {
            let claim = claims::new_claim(self.set, template, pod_name);
            if self.client.caches.claims.get_key(&claim.key()).is_some() {
                continue;
            }
            let result = self.client.create(&claim).await.map(drop);
            if result.as_ref().is_err_and(Error::is_already_exists) {
                return Err(Error::Wait("the cache of claims is behind"));
            }
            let action = format!("create Claim {} Pod {pod_name}", claim.name());
            self.record(("SuccessfulCreate", "FailedCreate"), &action, "success", result)?;
        }
        Ok(())
    }

    /// Whether sleep removes the pod, perhaps through an owner of the set. Such a pod will need its claims
    /// again.
    fn is_sleeping(&self, pod: &Pod) -> bool {
        self.set
            .annotations()
            .contains_key(skiff_protocol::sleep::SAVED_REPLICAS)
            || sleep::service::is_sleeping(&self.client.caches, pod)
    }

    fn is_in_range(&self, pod: &Pod) -> bool {
        identity::ordinal(self.set, pod)
            .is_some_and(|ordinal| identity::ordinals(self.set).contains(&ordinal))
    }

    /// Records the result of a write under the first reason if it succeeded, else under the second.
    fn record(
        &self,
        reasons: (&'static str, &'static str),
        action: &str,
        success: &str,
        result: Result<(), Error>,
    ) -> Result<(), Error> {
        match &result {
            Ok(()) => {
                let text = format!("{action} in StatefulSet {} {success}", self.set.name());
                self.client.event(self.set, Severity::Normal, reasons.0, text);
            }
            Err(error) if error.is_namespace_terminating() => {}
            Err(error) => self.failed(reasons.1, action, &api_message(error)),
        }
        result
    }

    fn failed(&self, reason: &'static str, action: &str, error: &str) {
        let text = format!(
            "{action} in StatefulSet {} failed error: {error}",
            self.set.name()
        );
        self.client.event(self.set, Severity::Warning, reason, text);
    }
}

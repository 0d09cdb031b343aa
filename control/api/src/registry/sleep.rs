//! The writes of scale to zero. Each is one transaction over Services and workloads, and leaves their managed
//! fields alone.

use std::{borrow::Cow, collections::HashSet, sync::Arc};

use serde_json::{Value, json};
use skiff_formats::json::{list, text};
use skiff_protocol::sleep::{CONDITION, FOOTPRINT, Reason, SAVED_REPLICAS, SLEEP_AFTER};
use skiff_resources::{Part, Resource};
use skiff_sleep_plan::{RECORD, Record, ServiceChange, Transition, WorkloadRef};
use skiff_store::Txn;

use super::{Registry, RequestContext, Target, api_version_of, meta};
use crate::{
    status::Status,
    storage::sleep::{self, SCALES, annotation, scales_entry, set_annotation},
};

/// The resources that name Services which the servers dial themselves.
const CALLERS: [(&str, &str); 4] = [
    ("admissionregistration.k8s.io", "mutatingwebhookconfigurations"),
    ("admissionregistration.k8s.io", "validatingwebhookconfigurations"),
    ("apiregistration.k8s.io", "apiservices"),
    ("apiextensions.k8s.io", "customresourcedefinitions"),
];

impl Registry {
    /// Commits a transition, and returns the Services that it changed. Webhooks and policies see each change
    /// of replicas as an update of `scale`, and may refuse it.
    ///
    /// # Errors
    /// 409 if an object has changed, 403 for a Service that must not sleep, and the errors of an update.
    pub async fn commit_sleep(
        &self,
        ctx: &RequestContext,
        namespace: &str,
        transition: &Transition,
    ) -> Result<Vec<Arc<Value>>, Status> {
        let nested = &RequestContext {
            is_nested: true,
            ..ctx.clone()
        };
        let services = self.built_in("", "services")?;
        let mut txn = Txn::default();
        for change in &transition.services {
            let target = Target::new(services, namespace, &change.name);
            if change.reason == Some(Reason::Draining) {
                self.refuse_if_dialed(&target)?;
                self.refuse_beyond_rights(&target, change.record.as_ref())?;
            }
            self.stage(nested, &target, Part::Status, &mut txn, |service| {
                apply(change, service)
            })
            .await?;
        }
        let changed_services = txn.ops.len();
        for (reference, version) in &transition.suspend {
            let resource = &*self.resource_of(reference).ok_or_else(Status::no_such_path)?;
            let target = Target::new(resource, namespace, &reference.name);
            let live = self.get_value(&target).await?;
            self.admit_scale(ctx, &target, &live, 0).await?;
            let suspend = |object: &mut Value| {
                object["metadata"]["resourceVersion"] = json!(version);
                sleep::suspend(resource, object);
            };
            self.stage(nested, &target, Part::Main, &mut txn, suspend).await?;
        }
        for reference in &transition.restore {
            if let Some(workload) = self.workload(namespace, reference)
                && workload.saved.is_some()
                && let Some(resource) = &self.resource_of(reference)
            {
                let target = Target::new(resource, namespace, &reference.name);
                let admitted = match sleep::replicas_to_restore(resource, &workload.object) {
                    Some(saved) => Some(self.admit_scale(ctx, &target, &workload.object, saved).await?),
                    None => None,
                };
                let restore = |object: &mut Value| sleep::restore_to(resource, object, admitted);
                self.stage(nested, &target, Part::Main, &mut txn, restore).await?;
            }
        }
        if txn.ops.is_empty() {
            return Ok(Vec::new());
        }
        match self.store().commit(txn).await {
            Ok(done) => done
                .entries
                .iter()
                .take(changed_services)
                .flatten()
                .map(|entry| self.parse(entry))
                .collect(),
            Err(skiff_store::Error::Conflict { .. }) => {
                Err(Status::conflicting("a Service or its workload has changed"))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Restores the sleeping workloads that no Service would wake, in one namespace or (empty) in all.
    ///
    /// # Errors
    /// The last error of [`commit_sleep`](Self::commit_sleep).
    pub async fn restore_abandoned(&self, ctx: &RequestContext, namespace: &str) -> Result<(), Status> {
        let mut outcome = Ok(());
        for (namespace, reference) in self.abandoned(namespace)? {
            let transition = Transition {
                restore: vec![reference],
                ..Transition::default()
            };
            if let Err(status) = self.commit_sleep(ctx, &namespace, &transition).await {
                outcome = Err(status);
            }
        }
        outcome
    }

    fn abandoned(&self, namespace: &str) -> Result<Vec<(String, WorkloadRef)>, Status> {
        self.load_definitions();
        let mut sleeping = Vec::new();
        for row in self
            .catalog()
            .stored()
            .filter(|row| row.namespaced && row.strategy.scale().is_some())
        {
            for object in self.containing(row, namespace, SAVED_REPLICAS)? {
                if !self.has_scalable_owner(&object) {
                    let reference = WorkloadRef::new(&api_version_of(row), &row.kind, &object["metadata"]);
                    sleeping
                        .extend(reference.map(|reference| (meta::namespace(&object).to_owned(), reference)));
                }
            }
        }
        // The Services are read after the workloads, because a record is written before its workloads sleep.
        let services = self.built_in("", "services")?;
        // A Service or record that cannot be read wakes nothing, so its workloads count as abandoned and get
        // their replicas back.
        let records = self
            .containing(services, namespace, RECORD)?
            .filter_map(|service| serde_json::from_str::<Record>(annotation(&service, RECORD)?).ok());
        let recorded: HashSet<_> = records
            .flat_map(|record| record.workloads)
            .map(|workload| workload.uid)
            .collect();
        sleeping.retain(|(_, reference)| !recorded.contains(&reference.uid));
        Ok(sleeping)
    }

    /// Refuses to drain a Service with a workload that the user who opted in may not scale.
    fn refuse_beyond_rights(&self, service: &Target<'_>, record: Option<&Record>) -> Result<(), Status> {
        let stored = self.try_peek("", "services", service.namespace, service.name)?;
        let Some(permitted) = stored.as_deref().and_then(|stored| annotation(stored, SCALES)) else {
            return Ok(());
        };
        let workloads = record.iter().flat_map(|record| &record.workloads);
        for resource in workloads.filter_map(|reference| self.resource_of(reference)) {
            let name = scales_entry(&resource);
            if !permitted.split(',').any(|entry| entry == name) {
                let why = format!(
                    "the user who set {SLEEP_AFTER} on Service {} could not scale {name}; a user who can must remove it and set it again",
                    service.name
                );
                return Err(Status::denied(why));
            }
        }
        Ok(())
    }

    /// Refuses to drain a Service that the servers call. No node counts a server's calls, and a sleeping
    /// webhook could prevent its own pod.
    fn refuse_if_dialed(&self, service: &Target<'_>) -> Result<(), Status> {
        let needle = format!(r#""namespace":"{}""#, service.namespace);
        for row in CALLERS
            .iter()
            .filter_map(|(group, plural)| self.built_in(group, plural).ok())
        {
            for caller in self.containing(row, "", &needle)? {
                let webhooks = list(&caller, "webhooks")
                    .iter()
                    .chain([&caller["spec"]["conversion"]["webhook"]]);
                let mut configs = webhooks
                    .map(|webhook| &webhook["clientConfig"])
                    .chain([&caller["spec"]]);
                if configs.any(|config| {
                    text(config, "service.namespace") == service.namespace
                        && text(config, "service.name") == service.name
                }) {
                    let why = format!("the API server calls Service {} for a {}", service.name, row.kind);
                    return Err(Status::denied(why));
                }
            }
        }
        Ok(())
    }
}

fn apply(change: &ServiceChange, service: &mut Value) {
    service["metadata"]["resourceVersion"] = change.revision.to_string().into();
    let record = change.record.as_ref().map(|record| json!(record).to_string());
    set_annotation(service, RECORD, record.as_deref());
    if change.footprint.is_some() || change.reason.is_none() {
        set_annotation(service, FOOTPRINT, change.footprint.as_deref());
    }
    let condition = change.reason.map(|reason| {
        let same = sleep::condition(service).filter(|old| old["reason"] == reason.as_str());
        json!({
            "type": CONDITION,
            "status": if reason == Reason::Asleep { "True" } else { "False" },
            "reason": reason.as_str(),
            "message": change.message(),
            "lastTransitionTime": same.map_or_else(|| meta::rfc3339(meta::now()).into(), |old| old["lastTransitionTime"].clone()),
        })
    });
    sleep::set_condition(service, condition.as_ref());
}

/// Returns the object to which a patch applies. A patch that states replicas sees a sleeping workload as if
/// it were awake, so it has the same conflicts, and zero stops the workload.
pub(super) fn patch_base<'a>(resource: &Resource, mut old: Cow<'a, Value>, patch: &Value) -> Cow<'a, Value> {
    if sleep::replicas(resource, patch).is_some() && sleep::saved_replicas(&old).is_some() {
        sleep::restore(resource, old.to_mut());
    }
    old
}

/// Keeps the saved replicas through a patch that replaces all annotations, as `kubectl rollout undo` does.
pub(super) fn keep_saved_replicas(resource: &Resource, old: &Value, new: &mut Value) {
    if sleep::replicas(resource, old) == Some(0) && sleep::saved_replicas(new).is_none() {
        set_annotation(new, SAVED_REPLICAS, annotation(old, SAVED_REPLICAS));
    }
}

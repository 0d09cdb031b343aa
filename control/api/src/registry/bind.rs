//! Binding of pods to nodes, one or many in one log entry.

use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_resources::Part;
use skiff_store::{Compare, Op, Txn};

use super::{Preconditions, Registry, RequestContext, Target, identity::check_uid, managed::Tracking, meta};
use crate::{admission::Operation, status::Status, storage::Selection};

/// A scheduling decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Binding {
    /// Pod namespace.
    pub namespace: String,
    /// Pod name.
    pub name: String,
    /// Pod uid (precondition); empty: any.
    pub uid: String,
    /// Node name.
    pub node: String,
}

impl Binding {
    fn target<'a>(&'a self, pods: &'a skiff_resources::Resource) -> Target<'a> {
        Target::new(pods, &self.namespace, &self.name)
    }
}

/// How many pods go into one transaction: a few thousand bytes each, well under the size limit.
const BATCH: usize = 128;

impl Registry {
    /// Passes a Binding through webhooks and policies, which may choose another node.
    async fn admit_binding(
        &self,
        ctx: &RequestContext,
        binding: &Binding,
        mut object: Value,
    ) -> Result<(Binding, Value, RequestContext), Status> {
        let target = binding.target(self.built_in("", "pods")?);
        let ctx = self
            .admit_payload(ctx, &target, (Operation::Create, "binding"), &mut object, None)
            .await?;
        let node = meta::text(&object, "target.name").to_owned();
        Ok((
            Binding {
                node,
                ..binding.clone()
            },
            object,
            ctx,
        ))
    }

    /// Binds one pod. `annotations` and `labels` of the Binding object are copied to the pod.
    ///
    /// # Errors
    /// 404, 409 when the pod is bound or being deleted.
    pub async fn bind(&self, ctx: &RequestContext, binding: &Binding, object: &Value) -> Result<(), Status> {
        let target = binding.target(self.built_in("", "pods")?);
        let (binding, object, ctx) = &self.admit_binding(ctx, binding, object.clone()).await?;
        let version = meta::text(object, "metadata.resourceVersion");
        let preconditions = Preconditions {
            uid: None,
            resource_version: (!version.is_empty()).then(|| version.to_owned()),
        };
        self.modify(ctx, &target, Part::Other("binding"), Tracking::Done, |old| {
            preconditions.check(&target, old)?;
            let mut pod = bound(&target, Value::clone(old), binding)?;
            for field in ["annotations", "labels"] {
                copy_metadata(object, &mut pod, field);
            }
            Ok(pod)
        })
        .await?;
        Ok(())
    }

    /// Binds many pods, as many as possible in one transaction. One result per binding, in order. The labels
    /// that admission gives a Binding are copied to its pod.
    pub async fn bind_many(&self, ctx: &RequestContext, bindings: &[Binding]) -> Vec<Result<(), Status>> {
        let mut results: Vec<Option<Result<(), Status>>> = vec![None; bindings.len()];
        let resource = match self.built_in("", "pods") {
            Ok(resource) => resource,
            Err(status) => return vec![Err(status); bindings.len()],
        };
        let admit = |binding: &Binding| {
            let metadata = json!({"name": binding.name, "namespace": binding.namespace, "uid": binding.uid});
            let object = json!({"metadata": metadata, "target": {"kind": "Node", "name": binding.node}});
            let binding = binding.clone();
            async move { self.admit_binding(ctx, &binding, object).await }
        };
        let admitted: Vec<_> = bindings.iter().map(admit).collect();
        let mut bindings = bindings.to_vec();
        let mut open = Vec::new();
        let mut objects = vec![Value::Null; bindings.len()];
        for (index, admission) in futures::future::join_all(admitted).await.into_iter().enumerate() {
            match admission {
                Ok((binding, object, _)) => {
                    objects[index] = object;
                    bindings[index] = binding;
                    open.push(index);
                }
                Err(status) => results[index] = Some(Err(status)),
            }
        }
        while !open.is_empty() {
            let batch: Vec<usize> = open.iter().copied().take(BATCH).collect();
            let mut txn = Txn::default();
            let mut planned = Vec::new();
            for index in batch {
                let binding = &bindings[index];
                match self.bind_ops(&binding.target(resource), binding, &objects[index]) {
                    Ok((compare, op)) => {
                        txn.compare.push(compare);
                        txn.ops.push(op);
                        planned.push(index);
                    }
                    Err(status) => results[index] = Some(Err(status)),
                }
            }
            if !txn.ops.is_empty() {
                match self.store().commit(txn).await {
                    Ok(done) => {
                        for entry in done.entries.iter().flatten() {
                            self.codec().trust(entry);
                        }
                        for index in planned {
                            results[index] = Some(Ok(()));
                        }
                    }
                    // One pod has changed. All pods are planned again, and that one either still binds or
                    // fails.
                    Err(skiff_store::Error::Conflict { .. }) => {}
                    Err(error) => {
                        let status = Status::from(error);
                        for index in planned {
                            results[index] = Some(Err(status.clone()));
                        }
                    }
                }
            }
            open.retain(|index| results[*index].is_none());
        }
        results
            .into_iter()
            .map(|r| r.unwrap_or_else(|| Err(Status::internal("a binding was not tried"))))
            .collect()
    }

    fn bind_ops(
        &self,
        target: &Target<'_>,
        binding: &Binding,
        object: &Value,
    ) -> Result<(Compare, Op), Status> {
        let key = target.key();
        let entry = self.entry(target)?;
        let value = self
            .codec()
            .amend(target.resource, &entry, BOUND_FIELDS, |mut pod| {
                copy_metadata(object, &mut pod, "labels");
                bound(target, pod, binding)
            })?;
        Ok((Compare::At(key.clone(), entry.mod_revision), Op::Put(key, value)))
    }
}

/// Copies the `annotations` or `labels` of a Binding object to its pod.
fn copy_metadata(binding: &Value, pod: &mut Value, field: &str) {
    for (key, value) in binding["metadata"][field].as_object().into_iter().flatten() {
        pod["metadata"][field][key] = value.clone();
    }
}

/// The fields of a pod that [`Registry::bind_many`] reads or writes.
const BOUND_FIELDS: Selection = [
    &["deletionTimestamp", "labels", "uid"],
    &["nodeName", "schedulingGates"],
    &["conditions", "nominatedNodeName"],
];

/// The pod with its node. Source: `pkg/registry/core/pod/storage`, `setPodNodeAndMetadata`.
fn bound(target: &Target<'_>, mut pod: Value, binding: &Binding) -> Result<Value, Status> {
    let refused = |why: String| {
        let mut status = Status::conflict(target.resource, target.name, &why);
        status.message = format!(
            "Operation cannot be fulfilled on pods/binding \"{}\": {why}",
            target.name
        );
        status
    };
    check_uid(target, &binding.uid, Some(&pod))?;
    if meta::deleting(&pod) {
        return Err(refused(format!(
            "pod {} is being deleted, cannot be assigned to a host",
            target.name
        )));
    }
    let node = pod.node_name();
    if !node.is_empty() {
        return Err(refused(format!(
            "pod {} is already assigned to node \"{node}\"",
            target.name
        )));
    }
    if !skiff_formats::json::list(&pod, "spec.schedulingGates").is_empty() {
        return Err(refused(format!(
            "pod {} has non-empty .spec.schedulingGates",
            target.name
        )));
    }
    pod["spec"]["nodeName"] = json!(binding.node);
    meta::child(&mut pod, "status").remove("nominatedNodeName");
    meta::set_pod_condition(&mut pod, json!({"type": "PodScheduled", "status": "True"}));
    Ok(pod)
}

//! The node's part in expanding a volume, with the claim's status as Kubernetes 1.34 writes it.
//!
//! ```text
//! NodeResizePending ─► NodeResizeInProgress ─► no status, and the new capacity
//!  (by the resizer)             └────────────► NodeResizeInfeasible
//! ```

use http::Method;
use k8s_openapi::{api::core::v1::ObjectReference, apimachinery::pkg::apis::meta::v1::Time};
use serde_json::{Value, json};
use skiff_formats::json;
use skiff_formats::quantity::Quantity;
use skiff_plugins::Code;
use skiff_protocol::events::Severity;
use skiff_support::chain;

use crate::{
    context::State,
    error::Error,
    messages::{Capability, CapacityRange, Expand},
    operation::Operation,
};

const PENDING: &str = "NodeResizePending";
const IN_PROGRESS: &str = "NodeResizeInProgress";
const ERROR: &str = "NodeResizeError";
const CONDITIONS: [&str; 4] = [
    "Resizing",
    "FileSystemResizePending",
    "ControllerResizeError",
    ERROR,
];
const NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";

#[derive(Debug, PartialEq)]
enum Reason {
    /// The resizer has handed the claim over.
    Requested,
    /// The PersistentVolume has grown, by a resizer that does not write `allocatedResources`.
    Untracked,
    /// Another node has finished the claim of a shared volume.
    CatchUp,
}

fn bytes(quantity: &Value) -> Option<i64> {
    quantity.as_str()?;
    Quantity::from_value(quantity).ok().map(Quantity::to_units)
}

/// Returns why and to which size the node expands a volume that has `size_here`.
fn plan(claim: &Value, volume: &Value, size_here: Option<i64>) -> Option<(Reason, Value)> {
    let status = &claim["status"];
    let provided = &volume["spec"]["capacity"]["storage"];
    let capacity = &status["capacity"]["storage"];
    let allocated = status["allocatedResources"].get("storage");
    let is_shared = json::list(claim, "spec.accessModes")
        .iter()
        .any(|mode| mode == "ReadWriteMany")
        && claim["metadata"]["annotations"][NOT_REQUIRED].is_null();
    match status["allocatedResourceStatuses"]["storage"].as_str() {
        Some(PENDING | IN_PROGRESS) => Some((Reason::Requested, allocated.unwrap_or(provided).clone())),
        None if allocated.is_none() && bytes(provided)? > bytes(capacity)? => {
            Some((Reason::Untracked, provided.clone()))
        }
        None if is_shared && bytes(capacity)? > size_here? => Some((Reason::CatchUp, capacity.clone())),
        _ => None,
    }
}

/// Expands a published volume if its claim asks for that. Returns the version of the claim that it read,
/// unless the volume cannot grow.
pub(crate) async fn expand(operation: &Operation<'_>, state: &mut State) -> Result<Option<Value>, Error> {
    let Operation {
        context,
        request,
        driver,
        ..
    } = operation;
    if !driver.has(Capability::Expand) || state.expands_offline_only {
        return Ok(None);
    }
    let Some(path) = request.claim_path() else {
        return Ok(None);
    };
    let name = &request.target.name;
    let mut claim = context.api.get(&path).await?;
    let volume = context
        .api
        .get(&format!("/api/v1/persistentvolumes/{name}"))
        .await?;
    let version = Some(claim["metadata"]["resourceVersion"].clone());
    state.size = state.size.or(bytes(&claim["status"]["capacity"]["storage"]));
    if claim["metadata"]["uid"] != volume["spec"]["claimRef"]["uid"] {
        return Ok(version);
    }
    let Some((reason, size)) = plan(&claim, &volume, state.size) else {
        return Ok(version);
    };
    if request.read_only {
        let outcome = format!("failed for volume {name:?} : the pod uses it read-only");
        emit(
            operation,
            &claim,
            Severity::Warning,
            "FileSystemResizeFailed",
            &outcome,
        );
        return Ok(None);
    }
    let path = format!("{path}/status");
    let patch = |claim: &Value, status: Value| {
        let body =
            json!({"metadata": {"resourceVersion": claim["metadata"]["resourceVersion"]}, "status": status});
        context.api.send(Method::PATCH, &path, body)
    };
    if reason == Reason::Requested {
        claim = patch(
            &claim,
            json!({"allocatedResourceStatuses": {"storage": IN_PROGRESS}}),
        )
        .await?;
    }
    let message = Expand {
        volume_id: request.source.volume_handle.clone(),
        volume_path: state.record.place(&request.target).for_driver(),
        capacity_range: bytes(&size).map(|required_bytes| CapacityRange { required_bytes }),
        staging_target_path: state.record.staging_path(),
        volume_capability: Some(request.capability(driver)),
        secrets: context
            .api
            .secrets(request.source.node_expand_secret_ref.as_ref())
            .await?,
    };
    if let Err(error) = driver.call("/csi.v1.Node/NodeExpandVolume", &message).await {
        if reason == Reason::Requested && error.is_final() {
            patch(&claim, failed(&claim, &size, &error)).await?;
        }
        state.expands_offline_only = error.code() == Some(Code::FailedPrecondition);
        return if state.expands_offline_only {
            Ok(None)
        } else {
            Err(error)
        };
    }
    state.size = bytes(&size);
    if reason != Reason::CatchUp {
        patch(&claim, finished(&claim, &size)).await?;
    }
    let outcome = format!("succeeded for volume {name:?} {}", context.node.name);
    emit(
        operation,
        &claim,
        Severity::Normal,
        "FileSystemResizeSuccessful",
        &outcome,
    );
    Ok(version)
}

fn conditions_except(claim: &Value, kinds: &[&str]) -> Vec<Value> {
    let mut conditions = json::list(claim, "status.conditions").to_vec();
    conditions.retain(|condition| kinds.iter().all(|kind| condition["type"] != *kind));
    conditions
}

/// Returns the patch of the claim's status after a successful expansion.
fn finished(claim: &Value, size: &Value) -> Value {
    let conditions = Some(conditions_except(claim, &CONDITIONS)).filter(|left| !left.is_empty());
    let statuses = claim["status"]["allocatedResourceStatuses"].as_object();
    let has_others = statuses.is_some_and(|statuses| statuses.keys().any(|key| key != "storage"));
    let statuses = has_others.then(|| json!({"storage": null}));
    json!({"capacity": {"storage": size}, "conditions": conditions, "allocatedResourceStatuses": statuses})
}

/// Returns the patch of the claim's status after the driver has refused. An infeasible size goes back to the
/// resizer, and so does a size that the user has since changed.
fn failed(claim: &Value, size: &Value, error: &Error) -> Value {
    let mut conditions = conditions_except(claim, &[ERROR]);
    conditions.push(json!({
        "type": ERROR, "status": "True", "lastTransitionTime": Time(jiff::Timestamp::now()),
        "message": format!("failed to expand pvc with {}", chain(error)),
    }));
    let is_infeasible = matches!(
        error.code(),
        Some(Code::InvalidArgument | Code::OutOfRange | Code::NotFound)
    ) || bytes(&claim["spec"]["resources"]["requests"]["storage"]) != bytes(size);
    let status = if is_infeasible {
        "NodeResizeInfeasible"
    } else {
        IN_PROGRESS
    };
    json!({"conditions": conditions, "allocatedResourceStatuses": {"storage": status}})
}

/// Records an event on both the pod and the claim.
fn emit(operation: &Operation<'_>, claim: &Value, severity: Severity, reason: &str, outcome: &str) {
    let field = |name: &str| claim["metadata"][name].as_str().map(str::to_owned);
    let about = ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: field("namespace"),
        name: field("name"),
        uid: field("uid"),
        ..ObjectReference::default()
    };
    let events = &operation.context.node.events;
    let message = format!("MountVolume.NodeExpandVolume {outcome}");
    events.record(about, severity, reason, message.clone());
    events.pod(&operation.request.pod, None, severity, reason, message);
}

#[cfg(test)]
mod tests {
    use skiff_plugins::CallError;

    use super::*;

    #[test]
    fn the_node_expands_only_in_its_turn() {
        let volume = json!({"spec": {"capacity": {"storage": "3"}}});
        for (mode, capacity, allocated, status, expected) in [
            (
                "Once",
                Some("1"),
                true,
                Some(PENDING),
                Some((Reason::Requested, "2")),
            ),
            (
                "Once",
                Some("1"),
                true,
                Some(IN_PROGRESS),
                Some((Reason::Requested, "2")),
            ),
            ("Once", Some("1"), true, Some("ControllerResizeInProgress"), None),
            ("Once", Some("1"), true, Some("NodeResizeInfeasible"), None),
            ("Once", Some("1"), false, None, Some((Reason::Untracked, "3"))),
            ("Once", None, false, None, None),
            ("Once", Some("2"), true, None, None),
            ("Many", Some("2"), true, None, Some((Reason::CatchUp, "2"))),
            ("Many", Some("1"), true, None, None),
        ] {
            let claim = json!({"spec": {"accessModes": [format!("ReadWrite{mode}")]}, "status": {
                "capacity": {"storage": capacity}, "allocatedResourceStatuses": {"storage": status},
                "allocatedResources": allocated.then(|| json!({"storage": "2"})),
            }});
            let expected = expected.map(|(reason, size)| (reason, json!(size)));
            assert_eq!(plan(&claim, &volume, Some(1)), expected, "{claim}");
        }
        let exempt = json!({"metadata": {"annotations": {NOT_REQUIRED: "true"}}, "spec": {"accessModes": ["ReadWriteMany"]},
            "status": {"capacity": {"storage": "3"}}});
        assert_eq!(plan(&exempt, &volume, Some(1)), None);
    }

    #[test]
    fn the_outcome_keeps_unrelated_conditions() {
        let conditions = json!([{"type": "Other"}, {"type": "Resizing"}, {"type": ERROR}]);
        let claim = json!({"spec": {"resources": {"requests": {"storage": "1Ki"}}}, "status": {"conditions": conditions}});
        assert_eq!(
            finished(&claim, &json!("1Ki"))["conditions"],
            json!([{"type": "Other"}])
        );
        for (code, size, expected) in [
            (Code::Internal, "1024", IN_PROGRESS),
            (Code::Internal, "2Ki", "NodeResizeInfeasible"),
            (Code::OutOfRange, "1Ki", "NodeResizeInfeasible"),
        ] {
            let source = CallError::Status {
                code,
                message: String::new(),
            };
            let status = failed(&claim, &json!(size), &Error::Call { method: "", source });
            assert_eq!(status["allocatedResourceStatuses"]["storage"], expected);
            assert_eq!(json::list(&status, "conditions").len(), 3);
        }
    }
}

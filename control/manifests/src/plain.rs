//! Writes an object that server-side apply cannot merge, such as one with a repeated variable. As
//! `kubectl apply` does, it keeps the written object in an annotation, so that the next write can remove the
//! fields that have left the file.

use http::{Request, header::CONTENT_TYPE};
use kube::{Api, Client, ResourceExt as _, api::DynamicObject};
use serde_json::Value;

use crate::{apply::FIELD_MANAGER, folder::Manifest};

/// The words with which server-side apply refuses such an object. Source: Kubernetes' `structuredmerge.go`.
const UNMERGEABLE: &str = "failed to create typed patch object";
const LAST_WRITTEN: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Whether server-side apply refused an object that it cannot merge. Kubernetes sends this refusal as a 500
/// without a reason or a cause, and the API server sends the same, so there is only the message to go by.
pub fn is_unmergeable(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.message.contains(UNMERGEABLE))
}

/// Returns what [`write()`] last wrote to an object. Such an object is written that way from then on, because
/// server-side apply would not remove the fields of that write.
pub fn last_written(object: &DynamicObject) -> Option<Value> {
    let mut writes = object
        .managed_fields()
        .iter()
        .filter(|entry| entry.operation.as_deref() == Some("Update"));
    writes.find(|entry| entry.manager.as_deref() == Some(FIELD_MANAGER))?;
    // With a damaged annotation the object counts as never written this way, so no field is removed.
    serde_json::from_str(object.annotations().get(LAST_WRITTEN)?).ok()
}

/// Creates the object, or merges it into the one that exists. Unknown fields are refused.
pub async fn write(
    client: &Client,
    api: &Api<DynamicObject>,
    manifest: &Manifest,
    is_new: bool,
    last: Option<&Value>,
) -> kube::Result<DynamicObject> {
    let mut body = manifest.object.clone();
    // Indexing would panic on annotations of another type, which the server refuses.
    if let annotations @ (Value::Object(_) | Value::Null) = &mut body["metadata"]["annotations"] {
        annotations[LAST_WRITTEN] = manifest.object.to_string().into();
    }
    if let Some(last) = last {
        remove_absent(&mut body, last);
    }
    let collection = api.resource_url();
    let name = &manifest.key.name;
    let query = format!("fieldManager={FIELD_MANAGER}&fieldValidation=Strict");
    let request = if is_new {
        Request::post(format!("{collection}?{query}")).header(CONTENT_TYPE, "application/json")
    } else {
        Request::patch(format!("{collection}/{name}?{query}"))
            .header(CONTENT_TYPE, "application/merge-patch+json")
    };
    let request = request.body(body.to_string().into_bytes());
    client.request(request.map_err(kube::Error::HttpError)?).await
}

/// Adds a null to a merge patch for each field of `last` that the patch lacks.
fn remove_absent(patch: &mut Value, last: &Value) {
    let (Some(patch), Some(last)) = (patch.as_object_mut(), last.as_object()) else {
        return;
    };
    for (field, old) in last {
        remove_absent(patch.entry(field).or_insert(Value::Null), old);
    }
}

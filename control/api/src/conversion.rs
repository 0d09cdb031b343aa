//! Calls the conversion webhook of a CustomResourceDefinition.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use serde_json::{Value, json};
use skiff_resources::{
    FieldError,
    custom::Definition,
    validate::{Errors, Path, meta::labels_and_annotations},
    value::{carry, list, text},
};

use crate::{
    dialer::{Dialer, Limit, Remote, RequestError},
    status::Status,
    storage::{Converter, Storage, meta},
};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on a response. It fits the objects in a more verbose version, beside a copy of the request.
const MAX_RESPONSE: Limit = Limit::mebibytes(8).plus_request_times(4);

/// Why a webhook did not convert the objects.
#[derive(Debug, thiserror::Error)]
enum ConversionError {
    #[error(transparent)]
    Request(RequestError),
    #[error("expected response.uid={expected}, got {got}")]
    Uid { expected: String, got: String },
    #[error("response.result.status is not Success: {0}")]
    Failed(String),
    #[error("returned {0} objects, expected {1}")]
    Count(usize, usize),
    #[error("returned invalid object at index {0}: {1} must be {2:?}")]
    Changed(usize, &'static str, String),
    #[error("returned invalid object at index {}: {}: {}", .0, .1.field, .1.message)]
    Metadata(usize, FieldError),
}

/// Converts by ConversionReview.
pub(crate) struct WebhookConverter(pub(crate) Arc<Dialer>);

impl Converter for WebhookConverter {
    fn convert<'a>(
        &'a self,
        storage: &'a Storage,
        definition: &'a Definition,
        objects: Vec<Value>,
        api_version: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>> {
        Box::pin(async move {
            let webhook = definition.webhook.as_ref().unwrap_or(&Value::Null);
            let mut versions = list(webhook, "conversionReviewVersions")
                .iter()
                .filter_map(Value::as_str);
            let version = versions
                .find(|version| matches!(*version, "v1" | "v1beta1"))
                .unwrap_or("v1");
            let mut review = json!({
                "apiVersion": format!("apiextensions.k8s.io/{version}"),
                "kind": "ConversionReview",
                "request": {"uid": meta::new_uid(), "desiredAPIVersion": api_version},
            });
            review["request"]["objects"] = objects.into();
            let answer = self
                .0
                .post_json(
                    storage,
                    &Remote::from_config(&webhook["clientConfig"]),
                    &review,
                    TIMEOUT,
                    MAX_RESPONSE,
                )
                .await;
            answer
                .map_err(ConversionError::Request)
                .and_then(|answer| converted(&review["request"], answer))
                .map_err(|why| {
                    let first = &review["request"]["objects"][0];
                    let from = text(first, "apiVersion");
                    let kind = text(first, "kind");
                    Status::new(
                        500,
                        "InternalError",
                        format!("conversion webhook for {from}, Kind={kind} failed: {why}"),
                    )
                })
        })
    }
}

/// The objects of a response. Of their metadata the webhook may change only labels and annotations.
fn converted(request: &Value, mut answer: Value) -> Result<Vec<Value>, ConversionError> {
    let response = &answer["response"];
    if response["uid"] != request["uid"] {
        let [expected, got] = [request, response].map(|part| part["uid"].to_string());
        return Err(ConversionError::Uid { expected, got });
    }
    if response["result"]["status"] != "Success" {
        return Err(ConversionError::Failed(
            text(response, "result.message").to_owned(),
        ));
    }
    let originals = list(request, "objects");
    let count = list(response, "convertedObjects").len();
    let mut objects = match answer["response"]["convertedObjects"].take() {
        Value::Array(objects) if count == originals.len() => objects,
        _ => return Err(ConversionError::Count(count, originals.len())),
    };
    for (index, (object, original)) in objects.iter_mut().zip(originals).enumerate() {
        let fixed = ["kind", "metadata.name", "metadata.namespace", "metadata.uid"]
            .map(|field| (field, text(original, field)));
        for (field, expected) in fixed
            .into_iter()
            .chain([("apiVersion", text(request, "desiredAPIVersion"))])
        {
            if text(object, field) != expected {
                return Err(ConversionError::Changed(index, field, expected.to_owned()));
            }
        }
        let mut errors = Errors::new();
        labels_and_annotations(&mut errors, &Path::root("metadata"), object.get("metadata"));
        if let Some(error) = errors.into_vec().into_iter().next() {
            return Err(ConversionError::Metadata(index, error));
        }
        let returned = std::mem::replace(&mut object["metadata"], original["metadata"].clone());
        carry("labels", &returned, &mut object["metadata"]);
        carry("annotations", &returned, &mut object["metadata"]);
    }
    Ok(objects)
}

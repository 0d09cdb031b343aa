//! Creates and deletes the pods of a workload, and records Kubernetes' events for both on the owner.

use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::{
    api::core::v1::{Pod, PodTemplateSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use skiff_support::chain;

use super::{Client, Error, Object, Severity};
use crate::DeleteOptions;

/// Pods created or deleted at the same time.
pub const BATCH: usize = 64;

/// A pod from `template`, controlled by `owner` and named after it with a generated suffix.
pub fn from_template(owner: &impl Object, template: &PodTemplateSpec) -> Pod {
    let from = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            namespace: owner.metadata().namespace.clone(),
            generate_name: Some(format!("{}-", owner.name())),
            labels: from.labels,
            annotations: from.annotations,
            finalizers: from.finalizers,
            owner_references: Some(vec![owner.controller_reference()]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// The result of [`Client::create_pods`].
#[derive(Default)]
pub struct CreationOutcome {
    /// The pods that now exist.
    pub pods: Vec<Arc<Pod>>,
    /// Why the others do not.
    pub error: Option<Error>,
}

impl CreationOutcome {
    /// The error, if any pod was not created.
    pub fn into_result(self) -> Result<(), Error> {
        self.error.map_or(Ok(()), Err)
    }
}

/// The API server's message for an error, as events and conditions show it.
pub fn api_message(error: &Error) -> String {
    error.api().map_or_else(|| chain(error), |e| e.message.clone())
}

impl Client {
    /// Creates pods in batches, and stops after the first batch with an error, since quota or admission would
    /// refuse the rest too.
    pub async fn create_pods(&self, owner: &impl Object, pods: Vec<&Pod>) -> CreationOutcome {
        let mut created = CreationOutcome::default();
        for batch in pods.chunks(BATCH) {
            for result in join_all(batch.iter().map(|pod| self.create(*pod))).await {
                match result {
                    Ok(pod) => {
                        let text = format!("Created pod: {}", pod.name());
                        self.event(owner, Severity::Normal, "SuccessfulCreate", text);
                        created.pods.push(pod);
                    }
                    Err(error) => created.error = Some(error),
                }
            }
            if let Some(error) = &created.error {
                if !error.is_namespace_terminating() {
                    let text = format!("Error creating: {}", api_message(error));
                    self.event(owner, Severity::Warning, "FailedCreate", text);
                }
                break;
            }
        }
        created
    }

    /// Tries to delete every pod, and returns the last error.
    pub async fn delete_pods(&self, owner: &impl Object, pods: &[Arc<Pod>]) -> Result<(), Error> {
        let mut outcome = Ok(());
        for batch in pods.chunks(BATCH) {
            let deletions = batch
                .iter()
                .map(|pod| self.delete(&**pod, DeleteOptions::default()));
            for (pod, result) in batch.iter().zip(join_all(deletions).await) {
                match result {
                    Ok(()) => {
                        let text = format!("Deleted pod: {}", pod.name());
                        self.event(owner, Severity::Normal, "SuccessfulDelete", text);
                    }
                    Err(error) => {
                        let text = format!("Error deleting: {}", api_message(&error));
                        self.event(owner, Severity::Warning, "FailedDelete", text);
                        outcome = Err(error);
                    }
                }
            }
        }
        outcome
    }
}

//! The `scale` subresource of an autoscaler's target.

use std::sync::Arc;

use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler};
use serde_json::Value;
use skiff_resources::value::{int, text};

use super::error::AutoscaleError;
use crate::{
    ResourceKind,
    machinery::{Client, Object},
};

/// The status of a workload changes often during a rollout, and each change is a conflict.
const UPDATE_ATTEMPTS: usize = 5;

#[derive(Clone, Debug, Default)]
pub struct Scale {
    /// `spec.replicas`.
    pub desired: i32,
    /// `status.replicas`.
    pub actual: i32,
    pub selector: String,
}

impl Scale {
    fn from_json(scale: &Value) -> Self {
        let count = |path| i32::try_from(int(scale, path).unwrap_or(0).max(0)).unwrap_or(i32::MAX);
        Self {
            desired: count("spec.replicas"),
            actual: count("status.replicas"),
            selector: text(scale, "status.selector").to_owned(),
        }
    }
}

/// The object that an autoscaler scales.
pub struct Target<'a> {
    kind: Arc<ResourceKind>,
    namespace: &'a str,
    name: &'a str,
}

impl<'a> Target<'a> {
    /// Finds the target and reads its scale.
    pub async fn read(
        client: &Client,
        autoscaler: &'a HorizontalPodAutoscaler,
    ) -> Result<(Self, Scale), AutoscaleError> {
        let reference = &autoscaler.spec.scale_target_ref;
        let kind = resolve(client, reference)?;
        // Otherwise the right to create an autoscaler in any namespace would reach objects outside it.
        if !kind.namespaced {
            return Err(AutoscaleError::NotNamespaced(kind.kind.clone()));
        }
        let target = Self {
            kind,
            namespace: autoscaler.namespace(),
            name: &reference.name,
        };
        let scale = Scale::from_json(&target.get(client).await?);
        Ok((target, scale))
    }

    async fn get(&self, client: &Client) -> Result<Value, AutoscaleError> {
        let scale = client
            .api
            .scale(self.kind.name(), self.namespace, self.name)
            .await;
        let scale = scale.map_err(AutoscaleError::Api)?;
        scale.ok_or_else(|| AutoscaleError::NoScale(self.kind.kind.clone()))
    }

    /// Sets the replicas, unless another writer has changed them since `observed` was read.
    pub async fn rescale(
        &self,
        client: &Client,
        observed: &Scale,
        replicas: i32,
    ) -> Result<(), AutoscaleError> {
        let mut attempts = 0;
        loop {
            let mut scale = self.get(client).await?;
            if Scale::from_json(&scale).desired != observed.desired {
                return Err(AutoscaleError::ReplicasChanged);
            }
            skiff_resources::value::set(&mut scale, "spec.replicas", replicas);
            attempts += 1;
            let update = client
                .api
                .update_scale(self.kind.name(), self.namespace, self.name, &scale);
            match update.await {
                Err(error) if error.code == 409 && attempts < UPDATE_ATTEMPTS => {}
                done => return done.map_err(AutoscaleError::Api),
            }
        }
    }
}

/// The API group of a reference; empty for core.
pub fn group(reference: &CrossVersionObjectReference) -> &str {
    let api_version = reference.api_version.as_deref().unwrap_or_default();
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// The resource of a reference. Its version does not matter.
pub fn resolve(
    client: &Client,
    reference: &CrossVersionObjectReference,
) -> Result<Arc<ResourceKind>, AutoscaleError> {
    let group = group(reference);
    let mut kinds = client.api.kinds().into_iter();
    let found = kinds.find(|kind| kind.group == group && kind.kind == reference.kind);
    found.ok_or_else(|| AutoscaleError::UnknownKind {
        kind: reference.kind.clone(),
        group: group.into(),
    })
}

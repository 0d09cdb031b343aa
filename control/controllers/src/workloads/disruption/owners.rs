//! The desired replicas of the controllers of a budget's pods.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, StatefulSet},
        core::v1::{Pod, ReplicationController},
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};

use crate::{
    ApiError, ResourceKind,
    machinery::{Cached, Caches, Client, Object, Scalable},
};

/// A controller that is gone or cannot be scaled, such as a DaemonSet or a Job. The messages are those of
/// Kubernetes.
#[derive(Clone, Debug, thiserror::Error)]
pub enum OwnerError {
    #[error("found no controllers for pod {0:?}")]
    Gone(String),
    #[error("{0} does not implement the scale subresource")]
    Unscalable(String),
    #[error("no matches for kind {kind:?} in group {group:?}")]
    UnknownKind { kind: String, group: String },
    #[error("{}", .0.message)]
    Api(ApiError),
}

/// Sums the desired replicas of the controllers of `pods`. Unmanaged pods add nothing, as in Kubernetes.
pub async fn desired_replicas(client: &Client, pods: &[Arc<Pod>]) -> Result<i32, OwnerError> {
    let caches = &*client.caches;
    let mut owners = BTreeMap::new();
    for pod in pods {
        let Some(owner) = pod.controller() else { continue };
        if owners.contains_key(&owner.uid) {
            continue;
        }
        let namespace = pod.namespace();
        let found = match (group(owner), owner.kind.as_str()) {
            // The pods of both ReplicaSets of a rollout count for the one Deployment.
            ("apps", "ReplicaSet") => find::<ReplicaSet>(caches, namespace, owner).map(|set| {
                let parent = set.controller();
                let parent = parent.and_then(|parent| scale_of::<Deployment>(caches, namespace, parent));
                parent.unwrap_or_else(|| scale(&*set))
            }),
            ("apps", "Deployment") => scale_of::<Deployment>(caches, namespace, owner),
            ("apps", "StatefulSet") => scale_of::<StatefulSet>(caches, namespace, owner),
            ("", "ReplicationController") => scale_of::<ReplicationController>(caches, namespace, owner),
            _ => read_scale(client, namespace, owner).await?,
        };
        let (uid, replicas) = found.ok_or_else(|| OwnerError::Gone(pod.name().into()))?;
        owners.insert(uid, replicas);
    }
    Ok(owners.into_values().fold(0, i32::saturating_add))
}

fn find<T: Cached>(caches: &Caches, namespace: &str, owner: &OwnerReference) -> Option<Arc<T>> {
    let found = T::cache(caches).get(namespace, &owner.name);
    found.filter(|found| found.uid() == owner.uid)
}

fn scale_of<T: Scalable>(caches: &Caches, namespace: &str, owner: &OwnerReference) -> Option<(String, i32)> {
    find::<T>(caches, namespace, owner).map(|found| scale(&*found))
}

/// The uid and the desired replicas.
fn scale(owner: &impl Scalable) -> (String, i32) {
    (owner.uid().to_owned(), owner.replicas().unwrap_or(1))
}

/// Reads the uid and the desired replicas of a custom resource from the API. `None` if the owner is gone.
async fn read_scale(
    client: &Client,
    namespace: &str,
    owner: &OwnerReference,
) -> Result<Option<(String, i32)>, OwnerError> {
    let group = group(owner);
    let kinds = client.api.kinds();
    let unscalable = |plural: &str| {
        let dot = if group.is_empty() { "" } else { "." };
        OwnerError::Unscalable(format!("{plural}{dot}{group}"))
    };
    let is_owners =
        |kind: &&Arc<ResourceKind>| kind.is_custom && kind.group == group && kind.kind == owner.kind;
    let Some(kind) = kinds.iter().find(is_owners) else {
        if let Some(row) = skiff_resources::find_kind(&owner.api_version, &owner.kind) {
            return Err(unscalable(&row.plural));
        }
        let kind = owner.kind.clone();
        let group = group.into();
        return Err(OwnerError::UnknownKind { kind, group });
    };
    let namespace = if kind.namespaced { namespace } else { "" };
    let scale = match client.api.scale(kind.name(), namespace, &owner.name).await {
        Ok(scale) => scale.ok_or_else(|| unscalable(&kind.plural))?,
        Err(error) if error.code == 404 => return Ok(None),
        Err(error) => return Err(OwnerError::Api(error)),
    };
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    let replicas = i32::try_from(replicas).unwrap_or(i32::MAX);
    Ok((scale["metadata"]["uid"] == *owner.uid).then(|| (owner.uid.clone(), replicas)))
}

fn group(owner: &OwnerReference) -> &str {
    owner.api_version.rsplit_once('/').map_or("", |(group, _)| group)
}

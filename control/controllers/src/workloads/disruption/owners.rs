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
    ResourceKind,
    machinery::{Cached, Caches, Client, Object, Scalable},
};

/// Sums the desired replicas of the controllers of `pods`. Unmanaged pods add nothing, as in Kubernetes.
///
/// # Errors
/// Kubernetes' message for a controller that is gone or cannot be scaled, such as a DaemonSet or a Job.
pub async fn desired_replicas(client: &Client, pods: &[Arc<Pod>]) -> Result<i32, String> {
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
        let (uid, replicas) =
            found.ok_or_else(|| format!("found no controllers for pod {:?}", pod.name()))?;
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
) -> Result<Option<(String, i32)>, String> {
    let (group, kinds) = (group(owner), client.api.kinds());
    let unscalable = |plural: &str| {
        let dot = if group.is_empty() { "" } else { "." };
        format!("{plural}{dot}{group} does not implement the scale subresource")
    };
    let is_owners =
        |kind: &&Arc<ResourceKind>| kind.is_custom && kind.group == group && kind.kind == owner.kind;
    let Some(kind) = kinds.iter().find(is_owners) else {
        return Err(
            match skiff_resources::find_kind(&owner.api_version, &owner.kind) {
                Some(row) => unscalable(&row.plural),
                None => format!("no matches for kind {:?} in group {group:?}", owner.kind),
            },
        );
    };
    let namespace = if kind.namespaced { namespace } else { "" };
    let scale = match client.api.scale(kind.name(), namespace, &owner.name).await {
        Ok(scale) => scale.ok_or_else(|| unscalable(&kind.plural))?,
        Err(error) if error.code == 404 => return Ok(None),
        Err(error) => return Err(error.message),
    };
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    let replicas = i32::try_from(replicas).unwrap_or(i32::MAX);
    Ok((scale["metadata"]["uid"] == *owner.uid).then(|| (owner.uid.clone(), replicas)))
}

fn group(owner: &OwnerReference) -> &str {
    owner.api_version.rsplit_once('/').map_or("", |(group, _)| group)
}

//! Creates the default StorageClass once in a cluster's life, so that an administrator can change or delete
//! it for good.

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_resources::local_volume::PROVISIONER;
use skiff_store::Op;

use super::{Registry, bootstrap};
use crate::{keyspace, status::Status, storage::plain};

pub(super) const NAME: &str = "local";
/// The default class of a new kind cluster, which has the class [`NAME`] too.
pub(super) const OF_KIND: &str = "standard";
/// Exists once the class has been created. Its value is the version of that step.
const CREATED: Bytes = Bytes::from_static(b"/skiff/bootstrap/storage-class");

/// Creates the class [`NAME`] unless an earlier start has done so.
pub(super) async fn ensure(registry: &Registry) -> Result<(), Status> {
    if !registry.profile().has_additions || registry.store().get(&CREATED).is_some() {
        return Ok(());
    }
    if registry.profile().kind_domain.is_some() {
        let create = |name, is_default| bootstrap::ensure(registry, class(name, is_default));
        futures::try_join!(create(OF_KIND, true), create(NAME, false))?;
    } else {
        bootstrap::ensure(registry, class(NAME, true)).await?;
    }
    keyspace::commit(registry.store(), None, Op::Put(CREATED, plain("1"))).await?;
    Ok(())
}

fn class(name: &str, is_default: bool) -> Value {
    let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default.to_string()});
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": name, "annotations": annotations},
        "provisioner": PROVISIONER, "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true})
}

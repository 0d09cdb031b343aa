//! Creates the default StorageClass once in a cluster's life, so that an administrator can change or delete
//! it for good.

use bytes::Bytes;
use serde_json::json;
use skiff_resources::local_volume::PROVISIONER;
use skiff_store::{Op, Txn};

use super::{Registry, bootstrap};
use crate::{status::Status, storage::plain};

pub(super) const NAME: &str = "local";
/// Exists once the class has been created. Its value is the version of that step.
const CREATED: Bytes = Bytes::from_static(b"/skiff/bootstrap/storage-class");

/// Creates the class [`NAME`] unless an earlier start has done so.
pub(super) async fn ensure(registry: &Registry) -> Result<(), Status> {
    if !registry.profile().has_additions || registry.store().get(&CREATED).is_some() {
        return Ok(());
    }
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": NAME, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": PROVISIONER, "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true});
    bootstrap::ensure(registry, class).await?;
    let txn = Txn {
        compare: Vec::new(),
        ops: vec![Op::Put(CREATED, plain("1"))],
    };
    registry.store().commit(txn).await?;
    Ok(())
}

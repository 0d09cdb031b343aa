//! The fields of the snapshot API's kinds that skiff reads or writes. Change a stored object only with a
//! patch.

use k8s_openapi::{
    ClusterResourceScope, Metadata, NamespaceResourceScope, Resource,
    api::core::v1::ObjectReference,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_protocol::names::local_volume::PROVISIONER;

use crate::machinery::{Key, Object, selector::Labels};

macro_rules! kind {
    ($kind:ident, $plural:literal, $scope:ty, { $($field:ident: $type:ty),* }) => {
        #[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $kind {
            pub api_version: String,
            pub kind: String,
            pub metadata: ObjectMeta,
            $(#[serde(skip_serializing_if = "is_default")] pub $field: $type,)*
        }

        impl Default for $kind {
            fn default() -> Self {
                Self {
                    api_version: Self::API_VERSION.into(),
                    kind: Self::KIND.into(),
                    metadata: ObjectMeta::default(),
                    $($field: Default::default(),)*
                }
            }
        }

        impl Resource for $kind {
            const API_VERSION: &'static str = "snapshot.storage.k8s.io/v1";
            const GROUP: &'static str = "snapshot.storage.k8s.io";
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

kind!(VolumeSnapshot, "volumesnapshots", NamespaceResourceScope, { spec: SnapshotSpec, status: SnapshotStatus });
kind!(VolumeSnapshotContent, "volumesnapshotcontents", ClusterResourceScope, { spec: ContentSpec, status: ContentStatus });
kind!(VolumeSnapshotClass, "volumesnapshotclasses", ClusterResourceScope, { driver: String, deletion_policy: String, parameters: Labels });

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotSpec {
    pub source: SnapshotSource,
    pub volume_snapshot_class_name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotSource {
    pub persistent_volume_claim_name: Option<String>,
    pub volume_snapshot_content_name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotStatus {
    pub bound_volume_snapshot_content_name: Option<String>,
    pub creation_time: Option<Time>,
    pub ready_to_use: Option<bool>,
    /// A quantity, as a string or a number.
    pub restore_size: Option<Value>,
    pub error: Option<StatusError>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentSpec {
    pub driver: String,
    pub deletion_policy: String,
    pub source: ContentSource,
    pub source_volume_mode: Option<String>,
    pub volume_snapshot_class_name: Option<String>,
    pub volume_snapshot_ref: ObjectReference,
}

/// The source of a content. Each handle is the name of a PersistentVolume.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ContentSource {
    pub volume_handle: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub snapshot_handle: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ContentStatus {
    pub snapshot_handle: Option<String>,
    /// The time of the data, in nanoseconds since 1970.
    pub creation_time: Option<i64>,
    pub ready_to_use: Option<bool>,
    /// The capacity in bytes.
    pub restore_size: Option<i64>,
    pub error: Option<StatusError>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct StatusError {
    pub message: String,
    pub time: Option<Time>,
}

impl VolumeSnapshot {
    /// Returns the key of the snapshot's content. Upstream's controller derives the same name, and so accepts
    /// the content.
    pub fn content_key(&self) -> Key {
        let named = self.spec.source.volume_snapshot_content_name.clone();
        Key::new("", named.unwrap_or_else(|| format!("snapcontent-{}", self.uid())))
    }
}

impl VolumeSnapshotContent {
    pub fn is_ours(&self) -> bool {
        self.spec.driver == PROVISIONER
    }

    pub fn deletes_data(&self) -> bool {
        self.spec.deletion_policy == "Delete"
    }

    /// Returns the name of the volume with the snapshot's data, once the snapshot is taken.
    pub fn handle(&self) -> Option<&str> {
        if !self.is_ours() {
            return None;
        }
        let given = self.spec.source.snapshot_handle.as_deref();
        given.or(self.status.snapshot_handle.as_deref())
    }

    pub fn snapshot_key(&self) -> Key {
        let ObjectReference { namespace, name, .. } = self.spec.volume_snapshot_ref.clone();
        Key::new(namespace.unwrap_or_default(), name.unwrap_or_default())
    }

    pub fn snapshot_uid(&self) -> Option<&str> {
        self.spec
            .volume_snapshot_ref
            .uid
            .as_deref()
            .filter(|uid| !uid.is_empty())
    }

    /// Whether the content names this snapshot. A tenant can name any content in a snapshot, so only this
    /// direction proves a binding.
    pub fn is_bound_to(&self, snapshot: &VolumeSnapshot) -> bool {
        self.snapshot_key() == snapshot.key() && self.snapshot_uid() == Some(snapshot.uid())
    }
}

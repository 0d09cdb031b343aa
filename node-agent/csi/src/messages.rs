//! The messages of the service `csi.v1.Node`, without the fields that the node does not use. Source: the CSI
//! specification.

pub(crate) type Map = std::collections::BTreeMap<String, String>;

#[derive(prost::Message)]
pub(crate) struct NodeInfo {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(int64, tag = "2")]
    pub max_volumes_per_node: i64,
    #[prost(message, tag = "3")]
    pub accessible_topology: Option<Topology>,
}

#[derive(prost::Message)]
pub(crate) struct Topology {
    #[prost(btree_map = "string, string", tag = "1")]
    pub segments: Map,
}

#[derive(prost::Message)]
pub(crate) struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    pub capabilities: Vec<ServiceCapability>,
}

#[derive(prost::Message)]
pub(crate) struct ServiceCapability {
    #[prost(message, tag = "1")]
    pub rpc: Option<Enumerated>,
}

/// `NodeServiceCapability.RPC` and `VolumeCapability.AccessMode`.
#[derive(prost::Message)]
pub(crate) struct Enumerated {
    #[prost(int32, tag = "1")]
    pub value: i32,
}

/// The way in which a volume is used. Exactly one of `block` and `mount` is set.
#[derive(prost::Message)]
pub(crate) struct VolumeCapability {
    #[prost(message, tag = "1")]
    pub block: Option<()>,
    #[prost(message, tag = "2")]
    pub mount: Option<MountVolume>,
    #[prost(message, tag = "3")]
    pub access_mode: Option<Enumerated>,
}

#[derive(prost::Message)]
pub(crate) struct MountVolume {
    #[prost(string, tag = "1")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub mount_flags: Vec<String>,
    #[prost(string, tag = "3")]
    pub volume_mount_group: String,
}

#[derive(prost::Message)]
pub(crate) struct Stage {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub publish_context: Map,
    #[prost(string, tag = "3")]
    pub staging_target_path: String,
    #[prost(message, tag = "4")]
    pub volume_capability: Option<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = "5")]
    pub secrets: Map,
    #[prost(btree_map = "string, string", tag = "6")]
    pub volume_context: Map,
}

#[derive(prost::Message)]
pub(crate) struct Publish {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub publish_context: Map,
    #[prost(string, tag = "3")]
    pub staging_target_path: String,
    #[prost(string, tag = "4")]
    pub target_path: String,
    #[prost(message, tag = "5")]
    pub volume_capability: Option<VolumeCapability>,
    #[prost(bool, tag = "6")]
    pub readonly: bool,
    #[prost(btree_map = "string, string", tag = "7")]
    pub secrets: Map,
    #[prost(btree_map = "string, string", tag = "8")]
    pub volume_context: Map,
}

/// The request of `NodeUnpublishVolume`, `NodeUnstageVolume` and `NodeGetVolumeStats`.
#[derive(prost::Message)]
pub(crate) struct VolumePath {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(string, tag = "2")]
    pub path: String,
}

#[derive(prost::Message)]
pub(crate) struct Expand {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(string, tag = "2")]
    pub volume_path: String,
    #[prost(message, tag = "3")]
    pub capacity_range: Option<CapacityRange>,
    #[prost(string, tag = "4")]
    pub staging_target_path: String,
    #[prost(message, tag = "5")]
    pub volume_capability: Option<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = "6")]
    pub secrets: Map,
}

#[derive(prost::Message)]
pub(crate) struct CapacityRange {
    #[prost(int64, tag = "1")]
    pub required_bytes: i64,
}

#[derive(prost::Message)]
pub(crate) struct Stats {
    #[prost(message, repeated, tag = "1")]
    pub usage: Vec<Usage>,
}

/// The bytes or the inodes of a volume, as its driver reports them.
#[derive(Clone, Copy, prost::Message)]
pub struct Usage {
    /// The amount that is left.
    #[prost(int64, tag = "1")]
    pub available: i64,
    /// The capacity.
    #[prost(int64, tag = "2")]
    pub total: i64,
    /// The amount in use.
    #[prost(int64, tag = "3")]
    pub used: i64,
    #[prost(int32, tag = "4")]
    pub(crate) unit: i32,
}

pub(crate) enum Unit {
    Bytes = 1,
    Inodes = 2,
}

#[derive(Clone, Copy)]
pub(crate) enum Capability {
    Stage = 1,
    Stats = 2,
    Expand = 3,
    SingleNodeMultiWriter = 5,
    MountGroup = 6,
}

pub(crate) enum AccessMode {
    SingleNodeWriter = 1,
    MultiNodeReaderOnly = 3,
    MultiNodeMultiWriter = 5,
    SingleNodeSingleWriter = 6,
    SingleNodeMultiWriter = 7,
}

//! The caches, one per resource, shared by all controllers.

use std::sync::Arc;

use futures::FutureExt as _;
use k8s_openapi::api::{
    admissionregistration::v1::ValidatingAdmissionPolicy,
    apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
    batch::v1::{CronJob, Job},
    certificates::v1::{CertificateSigningRequest, PodCertificateRequest},
    coordination::v1::Lease,
    core::v1::{
        ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod,
        ReplicationController, ResourceQuota, Service, ServiceAccount,
    },
    discovery::v1::EndpointSlice,
    flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration},
    networking::v1::{IPAddress, Ingress, IngressClass, ServiceCIDR},
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    storage::v1::{
        CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
    },
    storagemigration::v1::StorageVersionMigration,
};
use skiff_objects::PodFacts as _;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{Object, cache::Cache, pods};
use crate::{
    Api,
    lifecycle::crd::Definition,
    storage::snapshot::{VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent},
};

/// The namespace of node heartbeats.
pub const NODE_LEASES: &str = "kube-node-lease";
/// The JSON fragment that selects the Leases of nodes.
const NODE_LEASE_FILTER: &str = r#""namespace":"kube-node-lease""#;
/// The JSON fragment that selects the ConfigMaps with the cluster's CA.
const ROOT_CA_FILTER: &str = r#""name":"kube-root-ca.crt""#;

pub trait Cached: Object {
    fn cache(caches: &Caches) -> &Cache<Self>;
}

impl Caches {
    /// Like [`Cache::listen`], for a listener that also reads the caches. It holds them weakly, because they
    /// own the listener.
    pub fn listen<T: Cached>(
        self: &Arc<Self>,
        listener: impl Fn(&Self, Option<&Arc<T>>, Option<&Arc<T>>) + Send + Sync + 'static,
    ) {
        let weak = Arc::downgrade(self);
        T::cache(self).listen(move |old, new| {
            if let Some(caches) = weak.upgrade() {
                listener(&caches, old, new);
            }
        });
    }
}

macro_rules! caches {
    ($($field:ident: $kind:ty = $new:expr;)* @custom $($custom:ident: $custom_kind:ty = $custom_new:expr;)*) => {
        /// One cache per resource.
        pub struct Caches { $(
            #[doc = concat!("All ", stringify!($field), ".")]
            pub $field: Cache<$kind>,
        )* $(
            /// A cache of custom resources, which their controller feeds while their CRD exists.
            pub $custom: Cache<$custom_kind>,
        )* }

        impl Default for Caches {
            fn default() -> Self {
                Self { $($field: $new,)* $($custom: $custom_new,)* }
            }
        }

        $(impl Cached for $kind {
            fn cache(caches: &Caches) -> &Cache<Self> {
                &caches.$field
            }
        })*

        $(impl Cached for $custom_kind {
            fn cache(caches: &Caches) -> &Cache<Self> {
                &caches.$custom
            }
        })*

        impl Caches {
            /// Starts the watches of the built-in kinds, which run until `stop`.
            pub fn feed(self: &Arc<Self>, api: &Arc<dyn Api>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
                $({
                    let caches = self.clone();
                    let api = api.clone();
                    let stop = stop.clone();
                    // Boxed, tokio's code for a task is compiled once for all kinds.
                    tasks.spawn(async move {
                        tokio::select! {
                            () = caches.$field.feed(&api) => {}
                            () = stop.cancelled() => {}
                        }
                    }.boxed());
                })*
            }

            /// Waits until the caches of the built-in kinds are synced.
            pub async fn synced(&self) {
                $(self.$field.synced().await;)*
            }
        }
    };
}

caches! {
    attachments: VolumeAttachment = Cache::<VolumeAttachment>::default().indexed_by_node(|attachment| Some(&attachment.spec.node_name));
    certificate_requests: CertificateSigningRequest = Cache::default();
    claims: PersistentVolumeClaim = Cache::default();
    cluster_roles: ClusterRole = Cache::default();
    config_maps: ConfigMap = Cache::new(|json| json.contains(ROOT_CA_FILTER)).coalescing();
    controller_revisions: ControllerRevision = Cache::default();
    cron_jobs: CronJob = Cache::default();
    csi_capacities: CSIStorageCapacity = Cache::default();
    csi_drivers: CSIDriver = Cache::default();
    csi_nodes: CSINode = Cache::default();
    daemon_sets: DaemonSet = Cache::default();
    definitions: Definition = Cache::default();
    deployments: Deployment = Cache::default();
    disruption_budgets: PodDisruptionBudget = Cache::default();
    endpoints: Endpoints = Cache::default();
    endpoint_slices: EndpointSlice = Cache::default();
    flow_schemas: FlowSchema = Cache::default();
    ingress_classes: IngressClass = Cache::default();
    ingresses: Ingress = Cache::default();
    ip_addresses: IPAddress = Cache::default();
    jobs: Job = Cache::default();
    leases: Lease = Cache::new(|json| json.contains(NODE_LEASE_FILTER));
    migrations: StorageVersionMigration = Cache::default();
    namespaces: Namespace = Cache::default();
    nodes: Node = Cache::default().always_decoded();
    pod_certificate_requests: PodCertificateRequest = Cache::default();
    attributes_classes: VolumeAttributesClass = Cache::default();
    pods: Pod = Cache::<Pod>::default()
        .indexed_by_node(|pod| Some(pod.node_name()).filter(|name| !name.is_empty()))
        .indexed_by_labels(|pod| Some(pod.labels()))
        .summarized(pods::Summary::from_pod);
    priority_levels: PriorityLevelConfiguration = Cache::default();
    replica_sets: ReplicaSet = Cache::default();
    replication_controllers: ReplicationController = Cache::default();
    resource_quotas: ResourceQuota = Cache::default();
    service_accounts: ServiceAccount = Cache::default();
    service_cidrs: ServiceCIDR = Cache::default();
    services: Service = Cache::<Service>::default().indexed_by_labels(|service| service.spec.as_ref()?.selector.as_ref());
    stateful_sets: StatefulSet = Cache::default();
    storage_classes: StorageClass = Cache::default();
    validating_policies: ValidatingAdmissionPolicy = Cache::default();
    volumes: PersistentVolume = Cache::default();
    @custom
    snapshot_classes: VolumeSnapshotClass = Cache::default();
    // A content has no node, so that index finds it by its volume.
    snapshot_contents: VolumeSnapshotContent = Cache::default().indexed_by_node(VolumeSnapshotContent::handle);
    snapshots: VolumeSnapshot = Cache::default();
}

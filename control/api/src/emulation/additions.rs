//! The additions of each version of Kubernetes to the API that skiff serves.
//!
//! The fields follow from the OpenAPI document of each release, and the gates from the defaults in
//! Kubernetes' `versioned_feature_list.yaml`. A gate that is still off in the latest version stands under
//! that version, in which skiff has it on.

use serde_json::Value;
use skiff_resources::validate::Errors;

use self::Addition::{Allowance, Default, Fields, Gate, GateNames, OmitEmpty, PodSpecGate, Resource};
use super::limits::{self, Write};
use crate::profile::Plugin;

/// Something that earlier versions lack. A type has the name of [`skiff_schema::Type::name`], and spaces
/// separate its fields.
pub(super) enum Addition {
    /// A resource, by group and plural. Earlier versions do not serve it.
    Resource(&'static str, &'static str),
    /// Fields of a type. Earlier versions treat them as unknown.
    Fields(&'static str, &'static str),
    /// Fields of a type whose feature gate is on by default. Earlier versions accept them, and drop them.
    Gate(&'static str, &'static str),
    /// A gated feature of pod specs that is more than a field. The function drops it from a spec.
    PodSpecGate(fn(&mut Value)),
    /// A value that the server fills in, by group, plural and path.
    Default(&'static str, &'static str, &'static str),
    /// A list that is left out while it is empty, by group, plural and path. Earlier versions show null.
    OmitEmpty(&'static str, &'static str, &'static str),
    /// The feature gates behind the other additions, which are on by default.
    GateNames(&'static str),
    /// An admission plugin that runs by default.
    Plugin(Plugin),
    /// Writes that are allowed. The function reports them as earlier versions do.
    Allowance(fn(&mut Errors, &Write<'_>)),
}

/// The additions by minor version.
pub(super) static ADDITIONS: [(u8, &[Addition]); 3] = [(35, V1_35), (36, V1_36), (37, V1_37)];

#[rustfmt::skip]
const V1_35: &[Addition] = &[
    GateNames("CSIServiceAccountTokenSecrets ContainerRestartRules DeploymentReplicaSetTerminatingReplicas \
        EnvFiles HPAConfigurableTolerance HostnameOverride ImageVolume MutableCSINodeAllocatableCount \
        PodTopologyLabelsAdmission"),
    Fields("apiextensions.v1.CustomResourceDefinitionCondition", "observedGeneration"),
    Fields("apiextensions.v1.CustomResourceDefinitionStatus", "observedGeneration"),
    Fields("core.v1.NodeStatus", "declaredFeatures"),
    Fields("core.v1.PodCertificateProjection", "userAnnotations"),
    Fields("core.v1.PodStatus", "allocatedResources resources"),
    Fields("storage.v1.CSIDriverSpec", "serviceAccountTokenInSecrets"),
    Gate("apps.v1.DeploymentStatus", "terminatingReplicas"),
    Gate("apps.v1.ReplicaSetStatus", "terminatingReplicas"),
    Gate("autoscaling.v2.HPAScalingRules", "tolerance"),
    Gate("core.v1.Container", "restartPolicyRules"),
    Gate("core.v1.EnvVarSource", "fileKeyRef"),
    Gate("core.v1.EphemeralContainer", "restartPolicy restartPolicyRules"),
    Gate("core.v1.PodSpec", "hostnameOverride"),
    Gate("storage.v1.CSIDriverSpec", "nodeAllocatableUpdatePeriodSeconds"),
    Gate("storage.v1.VolumeError", "errorCode"),
    PodSpecGate(limits::drop_image_volumes),
    PodSpecGate(limits::drop_restart_policies),
    OmitEmpty("resource.k8s.io", "resourceslices", "spec.devices"),
    Addition::Plugin(Plugin::PodTopologyLabels),
];

#[rustfmt::skip]
const V1_36: &[Addition] = &[
    GateNames("CRDObservedGenerationTracking DRAConsumableCapacity DRADeviceBindingConditions \
        DRADeviceTaints DRAExtendedResource DRAPartitionableDevices InPlacePodLevelResourcesVerticalScaling \
        InPlacePodVerticalScalingInitContainers MutablePodResourcesForSuspendedJobs MutatingAdmissionPolicy \
        NodeDeclaredFeatures RelaxedServiceNameValidation ResourceHealthStatus ResourceHealthStatusMessage \
        RestartAllContainersOnContainerExits"),
    Resource("admissionregistration.k8s.io", "mutatingadmissionpolicies"),
    Resource("admissionregistration.k8s.io", "mutatingadmissionpolicybindings"),
    Fields("core.v1.PodSpec", "schedulingGroup"),
    Fields("core.v1.PodStatus", "nodeAllocatableResourceClaimStatuses"),
    Fields("core.v1.ResourceHealth", "message"),
    Fields("core.v1.VolumeMountStatus", "volumeStatus"),
    Fields("meta.v1.ListMeta", "shardInfo"),
    Fields("resource.v1.DeviceAttribute", "bools ints strings versions"),
    Fields("storage.v1.CSIDriverSpec", "preventPodSchedulingIfMissing"),
    Gate("apiextensions.v1.CustomResourceDefinitionCondition", "observedGeneration"),
    Gate("apiextensions.v1.CustomResourceDefinitionStatus", "observedGeneration"),
    Gate("core.v1.ContainerStatus", "allocatedResourcesStatus"),
    Gate("core.v1.NodeStatus", "declaredFeatures"),
    Gate("core.v1.PodStatus", "allocatedResources extendedResourceClaimStatus resources"),
    Gate("resource.v1.AllocatedDeviceStatus", "shareID"),
    Gate("resource.v1.AllocationResult", "allocationTimestamp"),
    Gate("resource.v1.Device", "allNodes consumesCounters nodeName nodeSelector"),
    Gate("resource.v1.Device", "allowMultipleAllocations taints"),
    Gate("resource.v1.Device", "bindingConditions bindingFailureConditions bindsToNode"),
    Gate("resource.v1.DeviceCapacity", "requestPolicy"),
    Gate("resource.v1.DeviceClassSpec", "extendedResourceName"),
    Gate("resource.v1.DeviceRequestAllocationResult", "bindingConditions bindingFailureConditions"),
    Gate("resource.v1.DeviceRequestAllocationResult", "consumedCapacity shareID"),
    Gate("resource.v1.DeviceSubRequest", "capacity"),
    Gate("resource.v1.ExactDeviceRequest", "capacity"),
    Gate("resource.v1.ResourceSliceSpec", "perDeviceNodeSelection sharedCounters"),
    Addition::Plugin(Plugin::NodeDeclaredFeatureValidator),
    Addition::Plugin(Plugin::PodResizeValidator),
    Allowance(limits::refuse_init_container_resize),
    Allowance(limits::refuse_job_resize),
    Allowance(limits::refuse_pod_level_resize),
    Allowance(limits::refuse_restart_of_all_containers),
    Allowance(limits::refuse_service_names_with_leading_digit),
];

#[rustfmt::skip]
const V1_37: &[Addition] = &[
    GateNames("AllowUnsafeMalformedObjectDeletion ClusterTrustBundle ClusterTrustBundleProjection \
        ContainerStopSignals DRADeviceTaintRules DRAListTypeAttributes DRANodeAllocatableResources \
        GenericWorkload HPAGeneration HPAScaleToZero ImageVolumeWithDigest MaxUnavailableStatefulSet \
        PodCertificateRequest SELinuxMount StorageVersionMigrator VolumeLimitScaling"),
    Resource("certificates.k8s.io", "clustertrustbundles"),
    Resource("certificates.k8s.io", "podcertificaterequests"),
    Resource("resource.k8s.io", "devicetaintrules"),
    Resource("storagemigration.k8s.io", "storageversionmigrations"),
    Fields("authentication.v1.TokenRequestSpec", "attestations"),
    Fields("autoscaling.v2.HorizontalPodAutoscalerCondition", "observedGeneration"),
    Fields("batch.v1.JobSpec", "scheduling"),
    Fields("core.v1.ClusterTrustBundleProjection", "user"),
    Fields("core.v1.ConfigMapVolumeSource", "defaultUser"),
    Fields("core.v1.DownwardAPIVolumeFile", "user"),
    Fields("core.v1.DownwardAPIVolumeSource", "defaultUser"),
    Fields("core.v1.EmptyDirVolumeSource", "mode"),
    Fields("core.v1.GRPCAction", "mode"),
    Fields("core.v1.HTTPGetAction", "protocol"),
    Fields("core.v1.KeyToPath", "user"),
    Fields("core.v1.NodeAllocatableResourceClaimStatus", "mapping overhead"),
    Fields("core.v1.NodeSpec", "podPreemptionPolicy"),
    Fields("core.v1.NodeSystemInfo", "runningInUserNamespace"),
    Fields("core.v1.PersistentVolumeClaimStatus", "healthStatus"),
    Fields("core.v1.PodCertificateProjection", "user"),
    Fields("core.v1.PodSpec", "evictionResponders"),
    Fields("core.v1.PodStatus", "volumeHealth"),
    Fields("core.v1.ProjectedVolumeSource", "defaultUser"),
    Fields("core.v1.SecretVolumeSource", "defaultUser"),
    Fields("core.v1.ServiceAccountTokenProjection", "user"),
    Fields("core.v1.VolumeMount", "bindMountOptions"),
    Fields("resource.v1.Device", "nodeAllocatableResources"),
    Fields("resource.v1.DeviceCounterConsumption", "compatibilityGroups"),
    Fields("resource.v1.DeviceRequestAllocationResult", "skipNodeOperations"),
    Fields("resource.v1.DeviceSubRequest", "derivedAttributes"),
    Fields("resource.v1.ExactDeviceRequest", "derivedAttributes"),
    Fields("resource.v1.ResourceSliceSpec", "partitionTypeAttribute skipNodeOperations"),
    Fields("storage.v1.CSINode", "status"),
    Gate("apps.v1.RollingUpdateStatefulSetStrategy", "maxUnavailable"),
    Gate("core.v1.PodSpec", "schedulingGroup"),
    Gate("core.v1.PodStatus", "nodeAllocatableResourceClaimStatuses"),
    Gate("core.v1.VolumeMountStatus", "volumeStatus"),
    Gate("core.v1.VolumeProjection", "clusterTrustBundle podCertificate"),
    Gate("meta.v1.DeleteOptions", "ignoreStoreReadErrorWithClusterBreakingPotential"),
    Gate("resource.v1.DeviceAttribute", "bools ints strings versions"),
    Gate("storage.v1.CSIDriverSpec", "preventPodSchedulingIfMissing"),
    PodSpecGate(limits::drop_stop_signals),
    Default("apps", "statefulsets", "spec.updateStrategy.rollingUpdate.maxUnavailable"),
    Default("autoscaling", "horizontalpodautoscalers", "metadata.generation"),
    Allowance(limits::refuse_scale_to_zero),
    Allowance(limits::refuse_selinux_mount_option),
];

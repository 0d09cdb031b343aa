//! Tells which feature gates and built-in APIs skiff has on. It can switch none of them.

use skiff_control::{KubernetesVersion, first_version_with_gate, resources_of};

use crate::settings::values::is_listed;

/// The gates whose features skiff has.
const HONOURED: &str = "\
    APIResponseCompression AllowParsingUserUIDFromCertAuth AllowServiceExternalIPs \
    AllowUnsafeMalformedObjectDeletion AnonymousAuthConfigurableEndpoints AnyVolumeDataSource \
    AuthorizePodWebsocketUpgradeCreatePermission AuthorizeWithSelectors CRDObservedGenerationTracking \
    CRDValidationRatcheting CSIServiceAccountTokenSecrets ClearingNominatedNodeNameAfterBinding \
    ClusterTrustBundle ClusterTrustBundleProjection ConstrainedImpersonation ContainerRestartRules \
    CronJobsScheduledAnnotation CustomResourceFieldSelectors DeploymentReplicaSetTerminatingReplicas \
    DisableNodeKubeProxyVersion ElasticIndexedJob EnvFiles ExcludeAdmissionWebhookVirtualResources \
    ExecProbeTimeout ExtendWebSocketsToKubelet GracefulNodeShutdown HPAConfigurableTolerance HPAGeneration \
    HPAScaleToZero HostnameOverride HugepageAwareEviction ImageVolume \
    InPlacePodLevelResourcesVerticalScaling InPlacePodVerticalScaling \
    InPlacePodVerticalScalingInitContainers JobBackoffLimitPerIndex JobManagedBy JobPodReplacementPolicy \
    JobSuccessPolicy KubeletEnsureSecretPulledImages KubeletFineGrainedAuthz KubeletInUserNamespace \
    ListFromCacheSnapshot LogarithmicScaleDown MatchLabelKeysInPodAffinity \
    MatchLabelKeysInPodTopologySpread MatchLabelKeysInPodTopologySpreadSelectorMerge \
    MaxUnavailableStatefulSet MultiCIDRServiceAllocator MutablePodResourcesForSuspendedJobs \
    MutableSchedulingDirectivesForSuspendedJobs MutatingAdmissionPolicy NodeDeclaredFeatures \
    NodeInclusionPolicyInPodTopologySpread NodeSwap NominatedNodeNameForExpectation \
    OrderedNamespaceDeletion PersistentVolumeClaimUnusedSinceTime PodCertificateRequest PodDeletionCost \
    PodIndexLabel PodLevelResources PodLevelResourcesFixDefaulting PodLevelResourcesFixKubeletQOSClass \
    PodLifecycleSleepAction PodLifecycleSleepActionAllowZero PodObservedGenerationTracking \
    PodReadyToStartContainersCondition PodSchedulingReadiness PodTopologyLabelsAdmission \
    PortForwardWebsockets PreferSameTrafficDistribution ProcMountType RecoverVolumeExpansionFailure \
    RecursiveReadOnlyMounts RelaxedDNSSearchValidation RelaxedEnvironmentVariableValidation \
    RelaxedServiceNameValidation RemoteRequestHeaderUID ResourceHealthStatus \
    RestartAllContainersOnContainerExits RetryGenerateName ServiceAccountNodeAudienceRestriction \
    ServiceAccountTokenJTI ServiceAccountTokenNodeBinding ServiceAccountTokenNodeBindingValidation \
    ServiceAccountTokenPodNodeInfo ServiceCIDRStatusFieldWiping ServiceTrafficDistribution \
    SidecarContainers StatefulSetAutoDeletePVC StatefulSetSemanticRevisionComparison \
    StatefulSetStartOrdinal StorageVersionHash StorageVersionMigrator StrictCostEnforcementForVAP \
    StrictCostEnforcementForWebhooks StructuredAuthenticationConfiguration SupplementalGroupsPolicy \
    TokenRequestServiceAccountUIDValidation TopologyAwareHints TranslateStreamCloseWebsocketRequests \
    UnauthenticatedHTTP2DOSMitigation UserNamespacesSupport VolumeAttributesClass VolumeLimitScaling \
    WatchList WatchListCompression WebhookRoundTripLoadBalancing";

/// The gates that change only the inside of a component, so that either value describes skiff.
const INTERNAL: &str = "\
    AggregatedDiscoveryRemoveBetaType AtomicFIFO BtreeWatchCache ConcurrentWatchObjectDecode \
    ConsistentListFromCache ContextualLogging DeclarativeValidation DeclarativeValidationBeta \
    DetectCacheInconsistency EtcdRangeStream HPAOptimizedSelectorStore InOrderInformers \
    InformerResourceVersion KubeProxyIPVS KubeletCgroupDriverFromCRI KubeletCrashLoopBackOffMax \
    KubeletSeparateDiskGC LoggingBetaOptions NFTablesNetlink NFTablesProxyMode NativeHistograms \
    NodeControllerLeaseCircuitBreaker OpenAPIEnums OpportunisticBatching PLEGOnDemandRelist \
    ReloadKubeletClientCAFile ResilientWatchCacheInitialization ResourceHealthStatusMessage \
    SchedulerAsyncPreemption SchedulerPopFromBackoffQ SchedulerQueueingHints \
    SeparateTaintEvictionController SizeBasedListCostEstimate StaleControllerConsistencyDaemonSet \
    StaleControllerConsistencyHPA StaleControllerConsistencyJob StaleControllerConsistencyReplicaSet \
    StaleControllerConsistencyStatefulSet StorageNamespaceIndex StreamingCollectionEncodingToJSON \
    StreamingCollectionEncodingToProtobuf StructuredAuthenticationConfigurationJWKSMetrics SystemdWatchdog \
    UnlockWhileProcessingFIFO WatchCacheInitializationPostStartHook WatchListClient WinDSR WinOverlay \
    WindowsGracefulNodeShutdown";

/// Returns whether skiff already is as a feature gate with this value asks. A gate that is in neither list is
/// off.
pub fn gate_holds(gate: &str, is_on: bool, version: KubernetesVersion) -> bool {
    let has_feature = is_listed(HONOURED, gate) && first_version_with_gate(gate) <= version;
    is_listed(INTERNAL, gate) || has_feature == is_on
}

/// Returns whether skiff already is as a key of `--runtime-config` with this value asks.
pub fn api_holds(key: &str, is_on: bool, version: KubernetesVersion) -> bool {
    let is_served = match key {
        // skiff serves exactly the generally available APIs.
        "api/all" => return false,
        "api/ga" | "api/legacy" | "api/v1" | "v1" => true,
        "api/alpha" | "api/beta" => false,
        _ => {
            let parts = Vec::from_iter(key.trim_start_matches("apis/").trim_end_matches('/').split('/'));
            resources_of(version).iter().any(|row| {
                let group = if row.group.is_empty() { "api" } else { &row.group };
                let path = [group, &row.version, &row.plural];
                path.starts_with(&parts) || (row.group.is_empty() && path[1..] == parts)
            })
        }
    };
    is_served == is_on
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    /// Returns the gates that have this verdict in `control/resources/verdicts`.
    fn gates_with(verdict: &str) -> BTreeSet<String> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("control/resources/verdicts");
        let mut gates = BTreeSet::new();
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.extension() != Some("txt".as_ref()) {
                continue;
            }
            let mut has_verdict = false;
            for line in fs::read_to_string(path).unwrap().lines() {
                if line.starts_with(char::is_alphabetic) {
                    has_verdict = line.starts_with(verdict);
                } else if has_verdict && let Some(names) = line.trim().strip_prefix("gate ") {
                    gates.extend(names.split_whitespace().map(str::to_owned));
                }
            }
        }
        gates
    }

    #[test]
    fn the_lists_agree_with_the_verdicts() {
        let names = |list: &'static str| list.split(' ').map(str::to_owned);
        assert_eq!(BTreeSet::from_iter(names(HONOURED)), gates_with("honoured"));
        assert_eq!(BTreeSet::from_iter(names(INTERNAL)), gates_with("data"));
    }

    #[test]
    fn a_gate_or_an_api_is_on_from_the_version_that_has_it() {
        let [oldest, latest] = [KubernetesVersion::OLDEST, KubernetesVersion::LATEST];
        assert!(gate_holds("ImageVolume", true, latest) && gate_holds("ImageVolume", false, oldest));
        assert!(!gate_holds("ImageVolume", false, latest) && !gate_holds("ImageVolume", true, oldest));
        for key in ["apps/v1", "batch/v1/cronjobs", "api/v1/pods", "v1/pods", "api/ga"] {
            assert!(
                api_holds(key, true, oldest) && !api_holds(key, false, oldest),
                "{key}"
            );
        }
        for key in ["apps/v1beta1", "batch/v1/pods", "api/alpha"] {
            assert!(
                api_holds(key, false, latest) && !api_holds(key, true, latest),
                "{key}"
            );
        }
        let policies = "admissionregistration.k8s.io/v1/mutatingadmissionpolicies";
        assert!(api_holds(policies, true, latest) && api_holds(policies, false, oldest));
    }
}

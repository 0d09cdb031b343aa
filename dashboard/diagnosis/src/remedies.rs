//! The reasons of all warnings and problems, each with its remedy and the rule for how long it lasts. A test
//! checks that the table has every reason which skiff can emit.

use std::{collections::HashMap, sync::LazyLock};

use self::WarningLifetime::{
    Followed, Limit, Obstacle, Once, Restated, Retried, Unchanged, Unhealthy, Unknown,
};
use crate::{
    Text,
    object::Tone::{self, Bad, Warn},
};

/// How long a Warning event describes the present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WarningLifetime {
    /// The event's writer marks it when the fault ends.
    Followed(Tone),
    /// The warning holds while its object is unhealthy.
    Unhealthy,
    /// The warning holds while its object is unhealthy, and a check reports the same from the object's state.
    Restated,
    /// The work is retried and fails again, so the warning holds while it is being repeated.
    Retried,
    /// The warning follows from the object's content, so it holds at least until that changes.
    Unchanged,
    /// The object works with a limitation, for as long as it exists.
    Limit,
    /// Like a limit, but the node withholds something that a container uses, so this explains its failure.
    Obstacle,
    /// The reason has no row, so the warning may hold for as long as its event exists.
    Unknown,
    /// The warning tells of something that has happened.
    Once,
}

/// The remedy for a reason that is not skiff's.
pub const GENERAL: &str = "Do what the message says, or read the events with `kubectl describe {object} -n {namespace}` and the log of its controller.";
/// The reasons whose messages quote the output of a user's program.
const QUOTING: [&str; 5] = [
    "Unhealthy",
    "ProbeWarning",
    "FailedPostStartHook",
    "PostStartHookError",
    "FailedPreStopHook",
];

/// Each row has reasons, how long their events last, and the remedy. A reason that ends in `*` is a prefix.
/// Reasons that only the checks use count as [`Restated`]. A remedy may have `{object}` for KIND/NAME,
/// `{name}`, `{namespace}`, `{node}` and `{claim}`. A check that knows further values gives a remedy of its
/// own.
#[rustfmt::skip]
pub(crate) const TABLE: &[(&str, WarningLifetime, &str)] = &[
    // Images
    ("ErrImagePull ImagePullBackOff", Restated, "Check the image's name and tag, and the pod's imagePullSecrets. Import a local image with `skiff image import`."),
    ("ErrImageNeverPull", Restated, "Import the image with `skiff image import`, or change imagePullPolicy."),
    ("InvalidImageName InspectFailed", Restated, "Correct the image's name."),
    ("InvalidImagePullSecret FailedToRetrieveImagePullSecret", Unhealthy, "Create the Secret that the message names with `kubectl create secret docker-registry -n {namespace}`."),
    ("RegistryUnavailable ImageNotResolved LocalImage", Limit, "The pod runs an image that may be outdated. Restart it when the registry answers again."),
    ("ImportNotUsed", Limit, "To run the imported image, set imagePullPolicy to IfNotPresent, or import it under a name that no registry has."),
    ("ImageGCFailed FreeDiskSpaceFailed", Retried, "Free disk space on node {node}, for example with `skiff image prune --all`."),
    // Containers
    ("CrashLoopBackOff Error Restarting BackOff Failed", Restated, "Read the container's log with `kubectl logs`, with --previous after a restart, and check its command and configuration."),
    ("Completed", Restated, "Give the container a command that keeps running in the foreground, or run it as a Job."),
    ("OOMKilled", Restated, "Raise the container's memory limit, or make it use less."),
    ("CreateContainerConfigError", Restated, "Correct the part of the container's spec that the message names."),
    ("CreateContainerError RunContainerError StartError ContainerCannotRun", Restated, "Check the container's command, user and volume mounts against its image. A script that exists but is not found has CRLF line endings, or lacks its interpreter."),
    ("FailedPostStartHook PostStartHookError", Unhealthy, "Correct the container's postStart hook."),
    ("FailedPreStopHook", Once, "Correct the container's preStop hook."),
    ("Unhealthy", Unhealthy, "Check the probe's path, port and timing against what the container serves. A slow start needs a startupProbe."),
    ("ProbeWarning", Limit, "Point the probe at a path that does not redirect to another host."),
    ("NotReady Pending", Restated, "Read the events with `kubectl describe {object} -n {namespace}`, and the containers' logs."),
    ("WrongPort NotListening LoopbackOnly", Restated, "Set targetPort to the number of the port on which the container listens."),
    ("FailedCreatePodSandBox", Unhealthy, "The node retries. If it keeps failing, read the agent's log on {node} and run `skiff check` there."),
    ("FailedResume FailedKillPod FailedCleanup", Retried, "The node retries. If it keeps failing, read the agent's log on {node} and run `skiff check` there."),
    ("ResizeError", Retried, "Ask for other resources, or replace the pod."),
    ("ResizeInfeasible ResizeDeferred", Restated, "Ask for less, or make room on the node."),
    // Pods on their nodes
    ("FailedScheduling Unschedulable", Restated, "Change the pod's requests, node selector, affinity or tolerations to fit a node, or fix its claims."),
    ("SchedulingGated", Restated, "Remove the pod's schedulingGates, or start the controller that removes them."),
    ("UnknownScheduler", Restated, "Leave out schedulerName, or install that scheduler."),
    ("OutOf* NodeAffinity NodePorts TaintToleration PodOSNotSupported PodOSSelectorNodeLabelDoesNotMatch UnexpectedAdmissionError", Restated, "The node has refused the pod. Leave out nodeName, so that the scheduler chooses a node that fits."),
    ("SysctlForbidden", Restated, "Allow the sysctl with --allowed-unsafe-sysctls, or leave it out."),
    ("AppArmor", Restated, "Remove the AppArmor profile from the pod, or select a node that has AppArmor."),
    ("Evicted", Restated, "Lower the pod's use of that resource, or raise its limit or request. Then delete the pod."),
    ("DeadlineExceeded", Restated, "Raise activeDeadlineSeconds, or make the work faster."),
    ("NodeNotReady NodeLost Terminated NodeShutdown", Restated, "Start node {node} again, or delete the pod so that it is replaced."),
    ("LimitsNotEnforced", Limit, "`skiff check` on node {node} prints the commands that turn limits on."),
    ("MountPropagationLimited PrivilegesLimited", Limit, "Do what the message says, run the pod on a node that supports this (docs/reference/differences.md), or accept the difference."),
    ("HostNetworkLimited", Limit, "Use the pod network with a hostPort, or remove the cause that the message names."),
    ("HostPathNotWritable HostPathNotReadable DeviceAccess", Obstacle, "Run the message's command on node {node}, or change the pod as it says."),
    ("HostPathLeftOnHost", Limit, "Copy the files into the node with `docker cp`, if the pod needs them (docs/guides/kind.md)."),
    ("HostPath*", Limit, "Name a path that the node's user owns (docs/reference/devices.md)."),
    ("FailedHostPort", Followed(Bad), "Choose a hostPort from 1024 that is free, free this one, or do what the message says."),
    ("NetworkPolicyTooLarge", Followed(Bad), "Remove or simplify NetworkPolicies of this namespace."),
    ("BlockedByPolicy", Restated, "Add an ingress rule for the pod's own port, which is the Service's targetPort."),
    ("Terminating", Restated, "Start the controllers that remove the finalizers. `kubectl describe {object} -n {namespace}` shows what is left."),
    ("DeletionWaiting", Restated, "Remove the obstacle that the message names."),
    ("GarbageCollectionFailed FailedToUpdateEndpointSlices MigrationFailed", Unchanged, "Start or correct the webhook, policy or quota that refuses the request."),
    // Workloads
    ("WaitingForPods", Restated, "Fix the pods that the message names."),
    ("WaitingForAccount", Unchanged, "Create that ServiceAccount, or correct the Secret's annotation."),
    ("WaitingForController", Unhealthy, "Start that controller, or create the Job again without managedBy."),
    ("FailedCreate ReplicaSetCreateError", Unhealthy, "Change the pod template, or the quota, policy or missing object that the message names."),
    ("ProgressDeadlineExceeded", Restated, "Fix the new pods, or go back with `kubectl rollout undo {object} -n {namespace}`."),
    ("BackoffLimitExceeded PodFailurePolicy MaxFailedIndexesExceeded FailedIndexes FailedDaemonPod", Restated, "Read the logs of the failed pods, fix the cause, and create the work again."),
    ("FailedDelete FailedUpdate", Retried, "Remove the webhook or policy that refuses the request."),
    ("ConflictingController SelectingAll UnexpectedJob", Unchanged, "Give each workload a selector and names that match only its own objects."),
    ("UnknownTimeZone UnparseableSchedule InvalidSchedule", Unchanged, "Correct the CronJob's schedule or timeZone."),
    ("MissSchedule TooManyMissedTimes", Once, "Raise or set startingDeadlineSeconds."),
    ("ClockSkew", Retried, "Synchronize the machines' clocks (docs/reference/node-pressure.md)."),
    ("CalculateExpectedPodCountFailed UnmanagedPods SyncFailed", Unchanged, "Use an integer minAvailable for pods that no scalable workload owns."),
    ("FailedGet* FailedComputeMetricsReplicas InvalidMetricSourceType", Restated, "Check the autoscaler's target and metrics. A utilization target needs a request in every container."),
    ("FailedRescale FailedUpdateScale AmbiguousSelector InvalidSelector SelectorRequired", Restated, "Give the target one autoscaler, a selector of its own, and a quota that lets it grow."),
    // Services
    ("NoEndpoints", Restated, "Make the selector match the labels of the pods, and fix the pods that are not ready."),
    ("WrongProtocol", Restated, "Set the protocol of the Service's port to TCP."),
    ("FailedToListen", Followed(Bad), "Choose a port from 1024 that is free, or do what the message says."),
    ("UnsupportedProtocol", Followed(Warn), "Use TCP or UDP."),
    ("EndpointsLeftOut", Unchanged, "Split the Service into several with fewer ports."),
    ("TooManyEndpoints", Followed(Warn), "Split the Service into several with fewer ports."),
    ("AddressNotAllocated NoAddress", Unhealthy, "Use ports that a ready node can open. A Service may also get an address of --load-balancer-pool, and must have no loadBalancerClass."),
    ("LoadBalancerDisabled", Unhealthy, "Install a load balancer such as MetalLB or kube-vip and give it free addresses, or start the servers without --disable servicelb."),
    ("ExternalIPUnreachable", Restated, "Add the address to a node's machine and route it there, or list an address that a node has."),
    ("RestrictionIgnored", Limit, "Set loadBalancerSourceRanges, or use the type ClusterIP."),
    ("PortNotAllocated", Restated, "Give the Service another port, or an address of its own. It gets this port when the other Service gives it up."),
    ("AddressUnreachable", Restated, "Add the address to a node's machine and route it there, or run a node as root in its subnet (docs/reference/networking.md)."),
    ("AddressNotAnnounced", Retried, "Confirm a restored cluster whose original has stopped for good. Otherwise run a node as root in the address's subnet, or route the address to a node yourself."),
    ("WakeFailed CannotWake", Restated, "Fix the pods behind the Service, or raise its wake timeout (docs/reference/scale-to-zero.md)."),
    ("CannotSleep", Restated, "Remove the obstacle that the message names, or the Service's sleep annotation."),
    ("InvalidDNSConfig IgnoredDNSConfig", Followed(Warn), "Correct that line of the ConfigMap."),
    // Ingresses and Gateways
    ("MissingService ServiceNotFound MissingPort PortNotFound", Restated, "Name a Service of the same namespace, and one of its ports."),
    ("PortUnavailable", Restated, "Give the listener a port from 1024 that is free, or do what the message says."),
    ("UnknownClass", Unhealthy, "Use the class skiff, or install that controller. For nginx and traefik, --class-aliases lets skiff serve them."),
    ("UnsupportedAccessRule", Followed(Bad), "Remove the annotation, or use one of docs/reference/ingress-annotations.md."),
    ("InvalidAnnotation", Followed(Warn), "Correct or remove the annotation."),
    ("SecretNotFound InvalidCertificate CertificateMismatch InvalidSecret", Followed(Bad), "Create the Secret in namespace {namespace}. A certificate must cover the hosts: see `kubectl create secret tls`."),
    ("RouteConflict CertificateConflict", Followed(Bad), "Give the host and path to one Ingress only. The oldest keeps them."),
    ("UnusableAuthServer", Followed(Bad), "Do what the message says, or give auth-url a server that docs/reference/ingress-annotations.md permits."),
    ("InvalidPath TooLarge UnsupportedBackend UnusableExternalName", Followed(Bad), "Change the rule to one that docs/reference/ingress.md describes."),
    ("RouteErrors", Restated, "Check the Service's pods and their logs."),
    ("BackendNotFound", Restated, "Create the Service, or name an existing one and one of its ports in the route's backendRefs."),
    ("BackendDenied", Once, "Give the backend's NetworkPolicy a rule for the proxy, as docs/reference/ingress.md describes."),
    ("Backend*", Once, "Check the backend's port and protocol, and the pod's log."),
    ("NotAttached NoMatching* NotAllowedByListeners", Restated, "Make the route's parentRefs and hostnames match a listener that allows its namespace."),
    ("RefNotPermitted", Restated, "Create a ReferenceGrant in the namespace of the target."),
    ("CertificateRefused SecretNotManaged OrderDelayed OrderFailed", Unchanged, "Do what the message says, and check the name's DNS record (docs/reference/certificates.md)."),
    ("CertificateExpired CertificateOverdueForRefresh", Retried, "Start the signer of the pod's certificate."),
    // Volumes
    ("FailedMount FailedMapVolume FailedAttachVolume", Unhealthy, "Do what the message says. Otherwise check the volume's source and its storage driver."),
    ("ExternalProvisioning", Restated, "Start that provisioner, or leave out storageClassName to get the default class."),
    ("ProvisioningFailed", Unhealthy, "Leave out storageClassName to get the default class, or ask only for what the class supports."),
    ("FailedBinding VolumeMismatch", Unhealthy, "Make the claim's class, size and access modes match a free PersistentVolume."),
    ("Lost ClaimLost ClaimMisbound VolumeDisputed VolumeMissing", Restated, "See `skiff volume status {claim}`, and choose a copy or a backup with `skiff volume recover {claim}`."),
    ("CopiesUnknown", Restated, "Mount the directory, or check the repository with `skiff volume backups {claim}`."),
    ("RetentionPaused", Restated, "Check the claim's skiff.dev/backup-keep, and confirm it as the message says."),
    ("FailoverAvailable", Restated, "Start the node again, or run `skiff volume failover {claim}` and lose the writes since that copy."),
    ("VolumeNodeDown", Restated, "Start the node again. If it is lost, run `skiff volume recover {claim}`."),
    ("FileSystemResizeFailed VolumeResizeFailed VolumeFailedDelete VolumeFailedRecycle", Retried, "Read the log of the volume's driver or node. The work is retried."),
    ("ControllerResizeError NodeResizeError NodeResizeInfeasible", Restated, "Ask for a size that the volume's driver can provide."),
    ("VolumeModifyFailed", Unchanged, "Remove volumeAttributesClassName from the claim, or use a class that its CSI driver accepts."),
    ("VolumeGroupIgnored", Limit, "Give the PersistentVolume a group that the node's pods have."),
    ("VolumeOverCapacity", Unchanged, "Raise the claim's request, or delete files."),
    ("VolumeRetained VolumeKept VolumeSetAside MountLeftOut", Once, "No data was deleted. See `skiff volume list`, and remove what you do not need with `skiff volume delete`."),
    ("AlreadyMountedVolume VolumePermissionChangeFailed", Limit, "Give the pods of one volume the same fsGroup, or set the files' owner yourself."),
    ("InvalidVolumeSetting InvalidVolumeTransferRate", Unchanged, "Correct the annotation or the class's parameter (docs/reference/volume-copies.md)."),
    ("VolumeMoveWaiting VolumeNotMoved VolumeNotFailedOver", Unchanged, "Remove the obstacle that the message names, or run `skiff volume move {claim} --cancel`."),
    ("VolumeRecoveryWaiting", Unchanged, "Save the manifest of the pod that the message names, delete the pod, and create it again."),
    ("VolumeRequestRefused VolumeRecoveryCancelled VolumeMoveCancelled VolumeFailoverCancelled VolumeFailingOver VolumeFailedOver", Once, "`skiff volume status {claim}` shows where the volume is now."),
    ("VolumeTransferFailed VolumeFillFailed VolumeCleanupFailed MoveFailed FillFailed CleanupFailed Surveying", Restated, "See `skiff volume status {claim}`, and check that the nodes run and have free space. The work is retried."),
    ("OwnerRefInvalidNamespace", Once, "Remove the ownerReferences when you copy an object to another namespace."),
    ("SnapshotFailed", Once, "Remove the obstacle that the message names. The VolumeSnapshot has a status.error while the fault lasts."),
    ("SnapshotDeletePending", Once, "Start a pod that uses the claim which the message names, or delete that claim."),
    ("StandbyFailed StandbyStale StandbyMissing StandbyUnavailable", Restated, "Keep a second node ready, with free space for the copy."),
    ("BackupFailed BackupLate BackupVerifyFailed VerifyFailed", Unhealthy, "Check the destination of the backups and its credentials."),
    ("BackupPruneFailed", Once, "Check that the repository's credentials may delete."),
    // Nodes and the control plane
    ("NodeDown", Restated, "Start the node, and read its agent's log. If it is one of several on a machine, `skiff up` there starts it."),
    ("MemoryPressure DiskPressure PIDPressure EvictionThresholdMet", Restated, "Free that resource on the node, or change --eviction-hard."),
    ("NetworkUnavailable NodeEgress NodeTunnel", Restated, "Check the host's firewall and forwarding (docs/reference/networking.md)."),
    ("NetworkOverlap", Restated, "Create the cluster with another --cluster-cidr and --service-cidr."),
    ("CIDRNotAvailable", Retried, "Add a range with `skiff pod-range add`."),
    ("DeviceUnavailable", Retried, "Correct the CDI file, or the permissions of the device (docs/reference/devices.md)."),
    ("RestoreUnconfirmed", Restated, "If the original cluster has stopped for good, run `skiff server confirm-restore`. In a drill, leave it so."),
    ("ManifestsFailed", Restated, "Correct the file. The server applies it again within seconds."),
    ("Undecodable", Unchanged, "Correct or delete the object."),
    ("NameConflict", Restated, "Rename the definition's kind or plural, or delete the other definition."),
    ("APIUnavailable", Restated, "Start the Service behind this API, or delete the APIService."),
];

/// Returns how long a warning with this reason lasts, and the template of its remedy.
pub fn look_up(reason: &str) -> (WarningLifetime, &'static str) {
    type Row = (WarningLifetime, &'static str);
    fn patterns() -> impl DoubleEndedIterator<Item = (&'static str, Row)> {
        TABLE.iter().flat_map(|&(reasons, lasts, remedy)| {
            reasons.split(' ').map(move |pattern| (pattern, (lasts, remedy)))
        })
    }
    // The first row of a reason wins.
    static EXACT: LazyLock<HashMap<&str, Row>> = LazyLock::new(|| patterns().rev().collect());
    static PREFIXES: LazyLock<Vec<(&str, Row)>> = LazyLock::new(|| {
        let prefixes = patterns().filter_map(|(pattern, row)| Some((pattern.strip_suffix('*')?, row)));
        prefixes.collect()
    });
    let by_prefix = || Some(&PREFIXES.iter().find(|(prefix, _)| reason.starts_with(prefix))?.1);
    EXACT
        .get(reason)
        .or_else(by_prefix)
        .copied()
        .unwrap_or((Unknown, GENERAL))
}

/// Returns the template of the remedy for a reason.
pub fn remedy(reason: &str) -> &'static str {
    look_up(reason).1
}

/// Reads the message of an event or a condition. Backticks mark a command only in skiff's own messages.
pub fn message(reason: &str, message: &str) -> Text {
    if look_up(reason).0 == Unknown || QUOTING.contains(&reason) {
        message.into()
    } else {
        Text::marked(message)
    }
}

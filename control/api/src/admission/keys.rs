//! Says who may write each of skiff's own annotations, labels, finalizers and conditions, and enforces it.
//!
//! A tenant is a user with the role `edit` or `admin` in a namespace. Controllers and agents have more rights
//! than that, so they may act only on keys that a tenant cannot write, or that ask for nothing beyond the
//! writer's rights. A forbidden change is discarded and not refused, because exported manifests carry these
//! keys, and must apply again.
//!
//! The test `safety::keys` fails if the source code names a key that [`KEYS`] lacks.

use serde_json::Value;

use self::Writer::*;
use super::attributes::{Attributes, name_or_prefix};
use crate::{
    status::Status,
    storage::sleep::{annotation, set_annotation},
};

/// The rule for a group of keys. Resources are given by their plural, and are in the core group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// Any writer of the object may set the key. It acts only within the object's namespace, or on what its
    /// writer could do directly.
    Anyone,
    /// The creator of a pod may set the annotation. It runs a command, so to change it later needs
    /// `pods/exec`.
    PodExec,
    /// On this resource, only the controller with this ServiceAccount and cluster administrators write the
    /// annotation.
    Controller(&'static str, &'static str),
    /// On this resource, only cluster administrators write the annotation.
    Administrator(&'static str),
    /// On this resource, only the API server writes the annotation.
    Server(&'static str),
    /// A dedicated admission plugin computes the annotation, or admits it as the request that it stands for.
    Plugin,
    /// The key is read only from this resource or subresource, which no tenant may write.
    OutOfReach(&'static str),
    /// The name is not a key of an API object, but a value, a path, or a field of a file or a response.
    NotAKey,
}

/// All names with skiff's prefix. A name that ends in a slash is followed by a node's name.
pub const KEYS: &[(Writer, &[&str])] = &[
    (
        Anyone,
        &[
            // These keys are settings of Services, workloads and pods.
            "skiff.dev/wake-timeout",
            "skiff.dev/sleep-ignore-sources",
            "skiff.dev/sleep-ignore-namespaces",
            "skiff.dev/sleep-ignore-paths",
            "skiff.dev/sleep-ignore-user-agents",
            "skiff.dev/keeps-data-at-zero",
            "skiff.dev/cluster-access",
            // These keys are settings and requests of claims. A repository lists the namespaces that may use
            // it.
            "skiff.dev/volume-request",
            "skiff.dev/volume-scan",
            "skiff.dev/snapshot",
            "skiff.dev/restore-from",
            "skiff.dev/follow-pod",
            "skiff.dev/standby-interval",
            "skiff.dev/standby-node",
            "skiff.dev/quiesce",
            "skiff.dev/max-pause",
            "skiff.dev/backup-repository",
            "skiff.dev/backup-schedule",
            "skiff.dev/backup-keep",
            "skiff.dev/backup-keep-paused",
            "skiff.dev/backup-verify-schedule",
            "skiff.dev/creation-id",
            "skiff.dev/ancestors",
            // These keys are settings of Ingresses and Gateways, and the first also of Services. They count
            // only for the hosts and addresses that the namespace owns.
            "skiff.dev/shared-with",
            "skiff.dev/acme",
            "skiff.dev/acme-retry",
            // These keys let the ACME controller replace a Secret, and must survive its restore. The limits
            // are counted in `kube-system`.
            "skiff.dev/acme-sha256",
            "skiff.dev/acme-directory",
            // These keys only delay the successor or the deletion of the pod that has them.
            "skiff.dev/sleep-exclusive",
            "skiff.dev/volume-move",
            // This finalizer only delays the deletion of its VolumeSnapshot.
            "skiff.dev/volume-snapshot",
            // This key of an event only decides how long `skiff why` shows the event, which its writer could
            // also delete.
            "skiff.dev/lasts-until",
        ],
    ),
    (
        PodExec,
        &[
            "skiff.dev/quiesce-pre",
            "skiff.dev/quiesce-post",
            "skiff.dev/quiesce-container",
        ],
    ),
    (
        Controller("services", "gateway-controller"),
        &["skiff.dev/gateway-generation"],
    ),
    (
        Controller("persistentvolumeclaims", "volume-placement-controller"),
        &["skiff.dev/volume-status"],
    ),
    // Some clusters let tenants edit their own namespace.
    (Administrator("namespaces"), &["skiff.dev/adopted-backups"]),
    (
        Server("services"),
        &[
            "skiff.dev/sleep-record",
            "skiff.dev/sleep-footprint",
            "skiff.dev/sleep-scales",
        ],
    ),
    (
        Plugin,
        &[
            // `sleep.rs` admits these keys.
            "skiff.dev/sleep-after",
            "skiff.dev/sleeping-replicas",
            // `ingress_claims` computes this key.
            "skiff.dev/late-claims",
        ],
    ),
    (
        OutOfReach("services/status"),
        &[
            "skiff.dev/Sleeping",
            "skiff.dev/AddressFromPool",
            "skiff.dev/AddressUnreachable",
            "skiff.dev/PortsRefused",
        ],
    ),
    // This key is also read from the status of ListenerSets.
    (OutOfReach("gateways/status"), &["skiff.dev/PortHeld"]),
    (
        OutOfReach("endpointslices"),
        &["skiff.dev/withdrawal", "skiff.dev/authorities"],
    ),
    (OutOfReach("ingressclasses"), &["skiff.dev/defaults"]),
    // This key is also read from StorageClasses, which no tenant may write either.
    (OutOfReach("ingressclasses"), &["skiff.dev/class-aliases"]),
    (
        OutOfReach("namespaces"),
        &[
            "skiff.dev/pod-ranges",
            "skiff.dev/restores",
            "skiff.dev/unconfirmed-restore",
        ],
    ),
    (
        OutOfReach("nodes"),
        &[
            "skiff/rootless",
            "skiff.dev/server",
            "skiff.dev/key",
            "skiff.dev/authority",
            "skiff.dev/tunnel-key",
            "skiff.dev/tunnel-endpoint",
            "skiff.dev/relay-endpoint",
            "skiff.dev/ingress",
            "skiff.dev/gateway",
            "skiff.dev/load-balancers",
            "skiff.dev/load-balancer-address",
            "skiff.dev/local-addresses",
            "skiff.dev/device-defects",
            "skiff.dev/lowest-port",
            "skiff.dev/machine",
            "skiff.dev/missing-pool-addresses",
            "skiff.dev/volume-dir",
            "skiff.dev/volume-protocol",
            "skiff.dev/volume-lineage",
            "skiff.dev/volume-inventory",
            "skiff.dev/volume-transfer-rate",
        ],
    ),
    (
        OutOfReach("persistentvolumes"),
        &[
            "skiff.dev/node",
            "skiff.dev/local-volume",
            "skiff.dev/directory-created",
            "skiff.dev/placement",
            "skiff.dev/placement-notes",
            "skiff.dev/succession",
            "skiff.dev/gaps",
            "skiff.dev/namespace",
            "skiff.dev/volume-copies",
            "skiff.dev/volume-survey",
            "skiff.dev/drain",
            "skiff.dev/retained-by-restore",
            "skiff.dev/snapshot-content",
            "report.volume.skiff.dev/",
            "member.volume.skiff.dev/",
        ],
    ),
    (
        NotAKey,
        &[
            "skiff.dev/local",
            "skiff.dev/join-token",
            "skiff.dev/merged",
            "skiff.dev/server-given",
            "skiff.dev/servers",
            "skiff.dev/kind",
            "skiff.dev/whiteout",
            "skiff.dev/incomplete",
            "skiff.dev/lineage",
            "skiff.dev/unreadable",
            "skiff.dev/PortInUse",
            "skiff/oci",
            "skiff/images",
            "skiff/servers",
        ],
    ),
];

/// Puts back the stored value of each annotation that this writer may not set, change or remove.
pub(super) fn discard_forbidden(attributes: &Attributes<'_>, object: &mut Value) {
    let old = attributes.old.unwrap_or(&Value::Null);
    for (writer, keys) in KEYS {
        let (Controller(plural, _) | Administrator(plural) | Server(plural)) = writer else {
            continue;
        };
        if !attributes.resource.is("", plural) {
            continue;
        }
        for key in *keys {
            if annotation(object, key) != annotation(old, key) && !is_writer(attributes, *writer) {
                set_annotation(object, key, annotation(old, key));
            }
        }
    }
}

fn is_writer(attributes: &Attributes<'_>, writer: Writer) -> bool {
    let name = &attributes.ctx.user.name;
    let is_controller = match writer {
        Controller(_, account) => name.strip_prefix("system:serviceaccount:kube-system:") == Some(account),
        Administrator(_) => false,
        // The only nested writes of a Service are the transitions of its sleep.
        _ => return attributes.ctx.is_nested,
    };
    is_controller
        || attributes.may(&skiff_auth::Attributes {
            verb: "*",
            group: "*",
            resource: "*",
            ..Default::default()
        })
}

/// Refuses a new command for an existing pod from a user who may not run commands in it.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let old = match attributes.old {
        Some(old) if attributes.resource.is("", "pods") => old,
        _ => return Ok(()),
    };
    let exec = skiff_auth::Attributes {
        verb: "create",
        resource: "pods",
        subresource: "exec",
        namespace: attributes.namespace,
        name: name_or_prefix(object),
        ..Default::default()
    };
    let hooks = KEYS.iter().filter(|(writer, _)| *writer == PodExec);
    let mut hooks = hooks.flat_map(|(_, keys)| *keys);
    match hooks.find(|key| annotation(object, key) != annotation(old, key)) {
        Some(key) if !attributes.may(&exec) => {
            let why = format!(
                "{key} runs a command in the pod, so changing it needs the permission to create pods/exec"
            );
            Err(Status::forbidden(attributes.resource, exec.name, &why))
        }
        _ => Ok(()),
    }
}

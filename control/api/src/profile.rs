//! The settings in which the stand-in for kube-apiserver (`docs/guides/envtest.md`) differs from a cluster's
//! server.

use serde::{
    Deserialize,
    de::{IntoDeserializer as _, value::Error},
};
use skiff_protocol::ports::NodePortRange;
use skiff_schema::KubernetesVersion;

/// The parts of the API server that are in force. The default is that of a cluster.
#[derive(Clone, Debug)]
pub struct Profile {
    /// The admission plugins that do not run.
    pub disabled_plugins: Vec<Plugin>,
    /// Whether the Node authorizer runs before RBAC.
    pub has_node_authorizer: bool,
    /// Whether the server has the objects and admission rules that skiff's controllers and nodes need, and
    /// kube-apiserver lacks.
    pub has_additions: bool,
    /// Whether writes keep the timing that tests rely on: watchers learn of a write first, a role or binding
    /// is in force once it is written, and a pod is visibly terminating before it goes. A cluster saves that
    /// time.
    pub has_test_timing: bool,
    /// The range of node ports.
    pub node_ports: NodePortRange,
    /// The DNS domain of a kind cluster, which has kind's system objects; `None` in any other.
    pub kind_domain: Option<String>,
    /// The CAs of client certificates in PEM, for a server that has no [`Join`](crate::Join) to name them.
    pub client_ca: String,
    /// The version of Kubernetes to emulate; `None`: that of the cluster, or the latest for a new one.
    pub emulated_version: Option<KubernetesVersion>,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            disabled_plugins: Vec::new(),
            has_node_authorizer: true,
            has_additions: true,
            has_test_timing: false,
            node_ports: NodePortRange::default(),
            kind_domain: None,
            client_ca: String::new(),
            emulated_version: None,
        }
    }
}

/// The admission plugins of kube-apiserver that skiff implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[expect(missing_docs, reason = "Kubernetes documents each plugin under this name")]
pub enum Plugin {
    CertificateApproval,
    CertificateSigning,
    CertificateSubjectRestriction,
    ClusterTrustBundleAttest,
    DefaultIngressClass,
    DefaultStorageClass,
    DefaultTolerationSeconds,
    LimitRanger,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    NamespaceLifecycle,
    NodeDeclaredFeatureValidator,
    NodeRestriction,
    PersistentVolumeClaimResize,
    PodResizeValidator,
    PodSecurity,
    PodTopologyLabels,
    Priority,
    ResourceQuota,
    RuntimeClass,
    ServiceAccount,
    StorageObjectInUseProtection,
    TaintNodesByCondition,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionWebhook,
}

impl Plugin {
    /// Returns the plugin of this name, if skiff implements it.
    pub fn named(name: &str) -> Option<Self> {
        let found: Result<Self, Error> = Self::deserialize(name.into_deserializer());
        found.ok()
    }
}

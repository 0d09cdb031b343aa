//! The equivalents of the settings of k3s, k3d, kind and minikube.

use super::values::is_listed;

/// The page that explains the move.
pub const GUIDE: &str = "see docs/guides/coming-from.md";

/// The keys of other configuration files, which are also k3s's flags, each with the advice for it.
const SETTINGS: [(&str, &str); 28] = [
    (
        "write-kubeconfig write-kubeconfig-mode write-kubeconfig-group",
        "`skiff kubeconfig` prints the kubeconfig, and --merge adds it to yours",
    ),
    ("server", "use `join`"),
    ("cluster-init", "leave it out; other servers can always join"),
    (
        "agent-token agent-token-file",
        "`skiff token` prints the token for agents",
    ),
    ("bind-address", "use `listen`, or `local-only`"),
    ("https-listen-port", "use `port`"),
    ("advertise-address", "use `advertise`"),
    (
        "node-external-ip",
        "use `advertise` on a server and `node-ip` on a worker; a node publishes such an address even if a NAT holds it",
    ),
    ("lb-server-port", "use `forwarder-port`"),
    ("default-local-storage-path", "use `volume-dir`"),
    (
        "cluster-dns",
        "leave it out; cluster DNS has the tenth address of `service-cidr`",
    ),
    (
        "flannel-* disable-kube-proxy disable-network-policy egress-selector-mode",
        "leave it out; the encrypted pod network and the Service proxy are built in",
    ),
    (
        "etcd-snapshot-* etcd-s3* etcd-disable-snapshots",
        "use `backup-interval`, `backup-keep` and `backup-dir`; `skiff up --help` lists the flags for S3",
    ),
    (
        "datastore-* etcd-*",
        "leave it out; the replicated store is built in",
    ),
    ("secrets-encryption", "leave it out; Secrets are always encrypted"),
    (
        "rootless docker container-runtime-endpoint snapshotter pause-image selinux prefer-bundled-bin disable-cloud-controller disable-helm-controller",
        "leave it out; skiff has its own runtime, and runs as whoever starts it",
    ),
    (
        "embedded-registry",
        "leave it out; nodes always share their images",
    ),
    (
        "kubelet-arg kube-apiserver-arg kube-controller-manager-arg kube-scheduler-arg kube-proxy-arg kubeadmConfigPatches featureGates runtimeConfig",
        "skiff has its own keys instead, such as `max-pods`, `eviction-hard`, `resolv-conf`, `oidc-issuer-url` and `audit-policy-file`",
    ),
    ("debug", "set the environment variable SKIFF_LOG=debug"),
    (
        "mirrors configs",
        "this is k3s's registries.yaml; give it to --private-registry",
    ),
    (
        "containerdConfigPatches system-default-registry",
        "use `registry-mirror`, `insecure-registry` or `private-registry`",
    ),
    (
        "kind apiVersion",
        "skiff does not read the files of kind and k3d; its own keys are the flags of `skiff up`",
    ),
    (
        "nodes",
        "use `skiff up --nodes N`. Instead of extraPortMappings, NodePorts and LoadBalancers answer on localhost; instead of extraMounts, a hostPath is a path of this machine",
    ),
    (
        "workers agents",
        "use `skiff up --nodes N`, which counts the servers too",
    ),
    (
        "wait",
        "use `skiff up --timeout SECONDS`; skiff always waits until the node is ready",
    ),
    (
        "image kubernetes-version",
        "leave it out; each release of skiff implements one version of Kubernetes",
    ),
    (
        "driver container-runtime cpus memory",
        "leave it out; pods run directly on this machine, in skiff's own runtime",
    ),
    (
        "networking",
        "use `listen`, `port`, `cluster-cidr` and `service-cidr`",
    ),
];

/// Returns the advice for a key or flag of k3s or kind.
pub fn setting(name: &str) -> Option<&'static str> {
    let found = SETTINGS.iter().find(|(names, _)| is_listed(names, name));
    found.map(|(_, advice)| *advice)
}

/// Returns the advice for a value of k3s's `--disable`.
pub fn component(name: &str) -> Option<&'static str> {
    Some(match name {
        "traefik" => "skiff's own Ingress is called `ingress`",
        "metrics-server" => "skiff's own is called `metrics`",
        "local-storage" => "leave it out, and delete the StorageClass `local`",
        "coredns" => "leave it out; cluster DNS is built in",
        _ => return None,
    })
}

/// Returns the name that `typed` is a slip or the start of. A name that is merely spelled alike may do
/// something else, as `restore` does for a user who types `restart`.
pub fn misspelled<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let max_slips = 1 + typed.len() / 10;
    let slips = |name: &&str| strsim::damerau_levenshtein(typed, name);
    let is_near = |name: &&str| slips(name) <= max_slips || (typed.len() >= 3 && name.starts_with(typed));
    names.into_iter().filter(is_near).min_by_key(slips)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_of_skiff_is_taken_for_a_foreign_one_and_the_advice_names_only_real_keys() {
        let keys = crate::settings::config_keys();
        assert_eq!(keys.iter().find(|key| setting(key).is_some()), None);
        for (_, advice) in SETTINGS {
            let quoted = advice.split('`').skip(1).step_by(2);
            for key in quoted.filter(|text| !text.starts_with("skiff ")) {
                assert!(keys.contains(key), "{key}");
            }
        }
    }
}

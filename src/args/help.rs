//! The layout of the help for the commands that take the settings of a server or a node. `-h` shows the
//! common flags, and `--help` shows all flags under headings.

use clap::Arg;

use crate::settings::values::is_listed;

pub const GLOBAL: &str = "Global options";

pub const UP: &str = "Examples:
  skiff up --lan                             a cluster that other machines can reach
  skiff up --name shop --nodes 3             a second cluster, with three nodes";
pub const WITH: &str = "Example:\n  skiff with --manifests deploy/ -- pytest";
pub const SERVER: &str = "Example:\n  skiff server --join https://192.0.2.1 --token-file token";
pub const AGENT: &str = "Example:\n  skiff agent --join https://192.0.2.1 --token-file token";
pub const INSTALL_SERVER: &str = "Example:\n  skiff install server --tls-san cluster.example";
pub const INSTALL_AGENT: &str = "Example:\n  skiff install agent --join https://192.0.2.1 --token-file token";

/// The flags of the short help, in its order.
const COMMON: &str =
    "join token-file no-node nodes lan local-only host-loopback-port manifests private-registry port tls-san";

/// Each heading with its flags. A name that ends in `*` is a prefix, and the first match counts.
const HEADINGS: [(&str, &str); 11] = [
    (
        "Starting",
        "servers timeout forget-flags unset dry-run token local-server recover yes allow-upgrades",
    ),
    (
        "API server",
        "listen advertise virtual-ip tls-min-version forwarder-port disable class-aliases emulated-version",
    ),
    (
        "Network",
        "cluster-* service-cidr service-node-port-range node-cidr-mask-size load-balancer-pool node-port-address resolv-conf egress proxy-mode on-demand-endpoints drain-timeout",
    ),
    ("Ingress and certificates", "ingress-* acme*"),
    (
        "Images",
        "expose-registry insecure-registry registry-mirror registry-service",
    ),
    (
        "Node",
        "node-* profile max-pods volume-dir kubelet-* eviction-* allowed-unsafe-sysctls seccomp-default swap-behavior",
    ),
    ("Devices", "cdi-* device*"),
    ("ServiceAccount tokens", "service-account-*"),
    ("Single sign-on", "authentication-config oidc-*"),
    ("Audit log", "audit-*"),
    ("Backups", "backup-*"),
];

/// Puts a flag at its place in the help.
pub fn arrange(arg: Arg) -> Arg {
    let Some(name) = arg.get_long() else {
        return arg;
    };
    if let Some(position) = COMMON.split(' ').position(|common| common == name) {
        return arg.display_order(position);
    }
    let heading = HEADINGS.iter().find(|(_, flags)| is_listed(flags, name));
    arg.help_heading(heading.map(|(heading, _)| *heading))
        .hide_short_help(true)
}

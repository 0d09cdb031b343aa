//! The commands and their options.

mod acme;
mod backup;
mod dashboard;
mod development;
mod devices;
pub mod help;
mod image;
mod ingress;
mod install;
mod join_token;
mod kubelet;
mod loopback;
mod node;
mod oidc;
mod pod_range;
mod token;
mod values;
mod volume;
mod volume_backup;

use std::{
    ffi::OsString,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use clap::{Args, FromArgMatches as _, Parser, Subcommand};
use skiff_control::{Component, DualRange, Pool};
use skiff_node_agent::EgressMode;

use self::values::{
    absolute, component, dns_label, duration, item, label, mirror, path, registry, seconds, sysctls,
};
pub use self::{
    backup::{BackupArgs, RestoreArgs, ScheduleArgs},
    dashboard::{ClientArgs, DashboardArgs, WhyArgs},
    development::{EnvtestAction, ExecArgs, ManifestsAction, WithArgs},
    image::{Engine, ImageArgs, ImageCommand},
    install::{InstallArgs, InstallCommand, UninstallArgs},
    join_token::JoinTokenArgs,
    node::{NodeAction, SizeArgs},
    oidc::OidcArgs,
    pod_range::PodRangeAction,
    token::{TokenAction, TokenArgs, TokenKind},
    values::{expand_home, flags, millis},
    volume::{AccessArgs, ClaimArgs, ClaimCommand, CopyArgs, LocalVolumeCommand, VolumeArgs, VolumeCommand},
    volume_backup::{
        AddRepositoryArgs, ListBackupsArgs, RecoverVolumeArgs, RepositoryArgs, RepositoryCommand,
        RestoreVolumeArgs,
    },
};
pub use help::is_listed;

/// Port that API servers listen on unless told otherwise.
pub const API_PORT: u16 = 6443;

/// Rootless Kubernetes in one binary, without Docker, containerd or etcd.
#[derive(Parser)]
#[command(
    version,
    propagate_version = true,
    after_help = "Start here:\n  skiff up                                   start a cluster for this user\n  \
                  export KUBECONFIG=$(skiff kubeconfig --path)\n  kubectl get nodes\n  \
                  skiff down --purge                         stop it and remove everything"
)]
pub struct Cli {
    /// Cluster to act on; `skiff up` creates it [default: the unnamed cluster]
    #[arg(long = "name", global = true, help_heading = help::GLOBAL, hide_env_values = true, env = crate::paths::named::VARIABLE, value_name = "NAME", value_parser = dns_label)]
    pub cluster: Option<String>,
    /// Directory for persistent state [default: $XDG_DATA_HOME/skiff, as root /var/lib/skiff]
    #[arg(long, global = true, help_heading = help::GLOBAL, hide_short_help = true, env = "SKIFF_DATA_DIR", value_name = "DIR", value_parser = path())]
    pub data_dir: Option<PathBuf>,
    /// Directory for sockets and other state that ends with a reboot [default: the one that the data directory is using; else
    /// $XDG_RUNTIME_DIR/skiff, as root /run/skiff, with a suffix for any but the default data directory]
    #[arg(long, global = true, help_heading = help::GLOBAL, hide_short_help = true, env = "SKIFF_RUN_DIR", value_name = "DIR", value_parser = path())]
    pub run_dir: Option<PathBuf>,
    /// YAML file whose keys are the flags of `server` and `agent`; flags and the environment win [default:
    /// $XDG_CONFIG_HOME/skiff/config.yaml, as root /etc/skiff/config.yaml]
    #[arg(long, global = true, help_heading = help::GLOBAL, hide_short_help = true, env = crate::config::VARIABLE, value_name = "FILE", value_parser = path())]
    pub config: Option<PathBuf>,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Start a cluster on this machine in the background and wait until it is ready
    #[command(mut_args = help::arrange, after_help = help::UP)]
    Up {
        #[command(flatten)]
        args: UpArgs,
        /// Drop the flags that the cluster remembers from earlier starts
        #[arg(long)]
        forget_flags: bool,
    },
    /// Stop skiff on this machine: services, pods, networks, mounts
    Down(DownArgs),
    /// List this user's clusters on this machine
    Clusters(FormatArgs),
    /// Nodes of `skiff up --nodes`: list, add, start, stop, kill, partition, heal, remove
    #[command(subcommand)]
    Node(NodeAction),
    /// Run a command with a throw-away cluster, and print that cluster's state if it fails
    #[command(mut_args = help::arrange, after_help = help::WITH)]
    With(WithArgs),
    /// Run a command of this machine with the cluster's network and DNS
    Exec(ExecArgs),
    /// Stand in for etcd and kube-apiserver in the tests of a Go operator
    #[command(subcommand)]
    Envtest(EnvtestAction),
    /// Objects of the server's --manifests folder: prune
    #[command(subcommand)]
    Manifests(ManifestsAction),
    /// Install skiff as systemd services that start at boot: user units, or system units as root
    #[command(subcommand)]
    Install(InstallCommand),
    /// Stop and remove the services of `skiff install`; the data stays unless --purge is given
    Uninstall(UninstallArgs),
    /// Run kubectl against this cluster, downloading it if none is installed
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Kubectl {
        /// The arguments of kubectl
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Show processes, servers, nodes and pods; fails if skiff is not running or a node is not ready
    Status(FormatArgs),
    /// Show connections, traffic and backends of each Service
    Services(ServicesArgs),
    /// Serve the web dashboard on this machine and open it in a browser
    Dashboard(DashboardArgs),
    /// Explain what is wrong in a namespace, or with an object and those that it depends on
    Why(WhyArgs),
    /// Check this machine's requirements, and print the commands that add missing ones
    Check(CheckArgs),
    /// Collect logs, versions, conditions and events for a bug report, without keys or Secrets
    SupportBundle {
        /// Archive to write
        #[arg(default_value = "skiff-support.tar.gz")]
        file: PathBuf,
    },
    /// Run the control plane in the foreground: API server, store, scheduler, controllers
    #[command(mut_args = help::arrange, after_help = help::SERVER)]
    Server(ServerCommand),
    /// Run the node agent in the foreground
    #[command(mut_args = help::arrange, after_help = help::AGENT)]
    Agent(AgentArgs),
    /// Print the administrator's kubeconfig
    Kubeconfig(KubeconfigArgs),
    /// Print the permanent join token, or manage tokens that expire
    Token(TokenArgs),
    /// Pod ranges of the cluster: add one when nodes run out of addresses, list, remove
    #[command(subcommand)]
    PodRange(PodRangeAction),
    /// Save the control plane, with its keys and settings, to one file
    Backup(BackupArgs),
    /// Rebuild the control plane from a backup, in a data directory without a cluster
    Restore(RestoreArgs),
    /// Save, inspect and restore snapshots of the API objects, without keys (see `backup`)
    Snapshot(SnapshotArgs),
    /// Images of the cluster and of this machine: import, pull, list, prune, remove
    Image(ImageArgs),
    /// Persistent volumes: move, copy and back up claims; list, export and import the files of this node
    Volume(VolumeArgs),
    /// The OCI runtime (the command line of runc)
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Oci {
        /// See `skiff oci --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Print a shell completion script
    Completion {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Supervise the server and agent of `skiff up`
    #[command(hide = true)]
    Monitor(UpArgs),
    /// Connect the nodes of `skiff up --nodes`
    #[command(hide = true)]
    Switch,
    /// Start the cluster of `skiff with`, and remove it at the end of standard input
    #[command(hide = true)]
    Keep {
        #[arg(last = true)]
        options: Vec<String>,
    },
    /// Terminate this node's pods with their grace periods, as the host shuts down
    #[command(hide = true)]
    StopPods,
    /// Write the man pages
    #[command(hide = true)]
    Manual {
        /// Directory to write to
        dir: PathBuf,
    },
}

#[derive(Args, Clone)]
pub struct UpArgs {
    #[command(flatten)]
    pub size: SizeArgs,
    #[command(flatten)]
    pub server: ServerArgs,
    #[command(flatten)]
    pub node: NodeArgs,
    /// Seconds to wait for the node to be ready
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    pub timeout: u64,
}

impl UpArgs {
    /// Parses options as `skiff up` does.
    pub fn of(options: &[String]) -> Result<Self, clap::Error> {
        let words = std::iter::once("up").chain(options.iter().map(String::as_str));
        let matches = Self::augment_args(clap::Command::new("up")).try_get_matches_from(words)?;
        Self::from_arg_matches(&matches)
    }
}

/// How something is printed.
#[derive(Args, Clone)]
pub struct FormatArgs {
    /// Print machine-readable output
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<Format>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Json,
}

#[derive(Args, Clone)]
pub struct DownArgs {
    /// Remove all data too: objects, images, volumes, keys
    #[arg(long)]
    pub purge: bool,
    /// With --purge: delete all persistent volumes of this node without asking. A script without it keeps those with the policy
    /// Retain, and all on a worker or one of several servers
    #[arg(long, short, requires = "purge")]
    pub yes: bool,
}

#[derive(Args, Clone)]
pub struct ServicesArgs {
    /// Only Services whose NAMESPACE/NAME contains this text
    #[arg(value_name = "TEXT")]
    pub filter: Option<String>,
    /// Also list each backend and its share of the connections
    #[arg(long)]
    pub backends: bool,
    /// Seconds over which rates are measured
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS", value_parser = seconds)]
    pub interval: f64,
}

#[derive(Args, Clone)]
pub struct CheckArgs {
    /// Port the API server would listen on
    #[arg(long, default_value_t = API_PORT)]
    pub port: u16,
    /// Only print the AppArmor profile that lets this binary create user namespaces on Ubuntu 24.04 and later
    #[arg(long)]
    pub apparmor_profile: bool,
    /// Only print skiff-default, the default AppArmor profile of containers
    #[arg(long, conflicts_with = "apparmor_profile")]
    pub container_apparmor_profile: bool,
}

#[derive(Args, Clone)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ServerCommand {
    #[command(subcommand)]
    pub action: Option<ServerAction>,
    #[command(flatten)]
    pub server: ServerArgs,
    /// Join the control plane at https://HOST:PORT (default port: 6443); needs a token, and only at the first start
    #[arg(long, value_name = "URL", requires = "join_token")]
    pub join: Option<String>,
    #[command(flatten)]
    pub token: JoinTokenArgs,
    /// Keep the cluster off the network: skiff listens only on loopback
    #[arg(long, conflicts_with = "join")]
    pub local_only: bool,
    /// Recover from a permanent loss of quorum: after confirmation, this server becomes the only member
    #[arg(long, conflicts_with = "join")]
    pub recover: bool,
    /// With --recover: do not ask
    #[arg(long, requires = "recover")]
    pub yes: bool,
}

#[derive(Args, Clone)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Subcommand, Clone)]
pub enum SnapshotCommand {
    /// Save the API objects to a file, from the running server or from a stopped one's data directory
    Save {
        /// File to write
        file: PathBuf,
    },
    /// Verify a snapshot and count its objects
    Inspect {
        /// File to read
        file: PathBuf,
    },
    /// Create the store from a snapshot; the data directory must not have one
    Restore {
        /// File to read
        file: PathBuf,
    },
}

#[derive(Subcommand, Clone)]
pub enum ServerAction {
    /// List the control-plane members, with leader, reachability and replication lag
    #[command(alias = "ls")]
    List(FormatArgs),
    /// Remove a member, running or not, and revoke its certificate
    #[command(alias = "rm")]
    Remove {
        /// Its ID in `skiff server list`
        id: u64,
    },
    /// Set the state of this machine's stopped server aside, so that it can join again; the node, its pods and volumes stay
    Reset {
        /// Do not ask, even if this is the cluster's only server
        #[arg(long, short)]
        yes: bool,
    },
    /// Encrypt all Secrets with a new key
    RotateSecretsKey,
    /// Rotate the CA, the service account and Secret encryption keys, and the join tokens; the old ones stay valid until --finish
    RotateKeys {
        /// Revoke the old keys, once all servers, nodes and pods have the new ones
        #[arg(long)]
        finish: bool,
        /// With --finish: lock out servers and nodes that still lack the new keys
        #[arg(long, requires = "finish")]
        force: bool,
    },
    /// Revoke a node's certificate; it cannot join again with the same key
    RevokeNode {
        /// Its name
        node: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsVersion {
    #[value(name = "1.2")]
    V1_2,
    #[value(name = "1.3")]
    V1_3,
}

/// How pods reach the world.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Egress {
    /// The first that works of masquerade (as root), sockets and pasta
    #[default]
    Auto,
    /// Userspace NAT through the agent's sockets
    Sockets,
    /// Masqueraded by the kernel; needs root
    Masquerade,
    /// Userspace NAT by pasta
    Pasta,
}

impl Egress {
    /// Returns the selected egress mode; `None` for `auto`.
    pub fn mode(self) -> Option<EgressMode> {
        match self {
            Self::Auto => None,
            Self::Sockets => Some(EgressMode::Sockets),
            Self::Masquerade => Some(EgressMode::Masquerade),
            Self::Pasta => Some(EgressMode::Pasta),
        }
    }
}

/// The data path of Service traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ProxyMode {
    /// The kernel forwards within the node, and the userspace proxy everything else
    #[default]
    Auto,
    /// The userspace proxy forwards everything
    Userspace,
}

/// The kubelet's `memorySwap.swapBehavior`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum SwapBehavior {
    NoSwap,
    LimitedSwap,
}

/// Returns a variant as it is spelled on the command line.
pub fn value_name(value: impl clap::ValueEnum) -> Option<String> {
    Some(value.to_possible_value()?.get_name().to_owned())
}

#[derive(Args, Clone)]
pub struct ServerArgs {
    /// Address that the API server listens on
    #[arg(
        long,
        default_value = "0.0.0.0",
        default_value_if("local_only", "true", "127.0.0.1"),
        value_name = "ADDRESS"
    )]
    pub listen: IpAddr,
    /// Port of the API server; 0: any free one
    #[arg(long, default_value_t = API_PORT)]
    pub port: u16,
    /// Address other machines and pods reach the API server at [default: that of --listen, or of the default route]
    #[arg(long, value_name = "ADDRESS")]
    pub advertise: Option<IpAddr>,
    /// Unused IPv4 address in the servers' subnet at which one healthy server answers; needs root; the same on every server
    #[arg(long, value_name = "ADDRESS")]
    pub virtual_ip: Option<Ipv4Addr>,
    /// Additional DNS name or IP address for the server's certificate; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = item::<String>)]
    pub tls_san: Vec<String>,
    /// Pod CIDR, with a second one for dual-stack; each node gets a /24 (see --node-cidr-mask-size) and a /64 [default: the cluster's; for a new one
    /// 10.244.0.0/16, unless the host uses that]
    #[arg(long, value_name = "CIDR[,IPV6-CIDR]")]
    pub cluster_cidr: Option<DualRange>,
    /// Prefix length of the IPv4 podCIDR that a new node gets from --cluster-cidr, 16 to 28; the same on every server [default: 24]
    #[arg(long, value_name = "BITS")]
    pub node_cidr_mask_size: Option<u8>,
    /// Service CIDR, with a second one for dual-stack [default: the cluster's; for a new one 10.96.0.0/16, unless the host uses that]
    #[arg(long, value_name = "CIDR[,IPV6-CIDR]")]
    pub service_cidr: Option<DualRange>,
    /// Cluster DNS domain [default: the cluster's; for a new one cluster.local]
    #[arg(long, value_name = "DOMAIN")]
    pub cluster_domain: Option<String>,
    /// Addresses for services of type LoadBalancer: ranges, CIDRs, single ones, separated by commas; the same on every server
    /// [default: services have the addresses of the nodes]
    #[arg(long, value_name = "ADDRESSES")]
    pub load_balancer_pool: Option<Pool>,
    /// Built-in components to switch off, separated by commas: gateway, hpa, ingress, metrics; the same on every server
    #[arg(long, value_name = "COMPONENTS", value_delimiter = ',', value_parser = component)]
    pub disable: Vec<Component>,
    /// Whether the built-in classes stand in for nginx, traefik, standard and local-path; stored in the cluster [default: true for a new
    /// cluster of `skiff up`, else unchanged]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub class_aliases: Option<bool>,
    /// Let container engines on other machines use the image registry on the API port
    #[arg(long)]
    pub expose_registry: bool,
    /// Folder of manifests to apply at the start and whenever they change
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    pub manifests: Option<PathBuf>,
    /// Minimum TLS version of API clients
    #[arg(long, value_name = "VERSION", default_value = "1.3")]
    pub tls_min_version: TlsVersion,
    /// Policy (audit.k8s.io/v1) of the audit log
    #[arg(long, value_name = "FILE", requires = "audit_log_path", value_parser = path())]
    pub audit_policy_file: Option<PathBuf>,
    /// Audit log; -: standard output
    #[arg(long, value_name = "FILE", requires = "audit_policy_file", value_parser = path())]
    pub audit_log_path: Option<PathBuf>,
    /// Size in megabytes at which the audit log is rotated
    #[arg(long, value_name = "MB", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub audit_log_maxsize: u64,
    /// Number of rotated audit logs to keep; 0: all
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub audit_log_maxbackup: usize,
    /// Days to keep rotated audit logs; 0: no limit
    #[arg(long, value_name = "DAYS", default_value_t = 0)]
    pub audit_log_maxage: u64,
    #[command(flatten)]
    pub oidc: OidcArgs,
    #[command(flatten)]
    pub acme: acme::AcmeArgs,
    #[command(flatten)]
    pub backups: ScheduleArgs,
}

impl ServerArgs {
    /// Returns the audit log's settings, if it is enabled.
    pub fn audit(&self) -> Option<skiff_control::audit::Config> {
        Some(skiff_control::audit::Config {
            policy: self.audit_policy_file.clone()?,
            path: self.audit_log_path.clone()?,
            rotation: skiff_control::audit::Rotation {
                max_size: self.audit_log_maxsize,
                max_backups: self.audit_log_maxbackup,
                max_age: self.audit_log_maxage,
            },
        })
    }
}

#[derive(Args, Clone, Default)]
pub struct NodeArgs {
    /// Name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Address of this node [default: the one that the server on this machine advertises, or that of the route to the server]
    #[arg(long, value_name = "ADDRESS")]
    pub node_ip: Option<IpAddr>,
    /// Label of this node, key=value
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label)]
    pub node_label: Vec<(String, String)>,
    /// Taint to register this node with, such as gpu=true:NoSchedule; use `kubectl taint` for a node that exists
    #[arg(long, value_name = "KEY=VALUE:EFFECT", value_delimiter = ',', value_parser = item::<skiff_node_agent::Taint>)]
    pub node_taint: Vec<skiff_node_agent::Taint>,
    /// Keep the cluster off the network: skiff listens only on loopback
    #[arg(long)]
    pub local_only: bool,
    /// TCP port on this machine's loopback that pods reach at host.skiff.internal
    #[arg(long, value_name = "PORT", value_delimiter = ',', value_parser = item::<std::num::NonZeroU16>)]
    pub host_loopback_port: Vec<std::num::NonZeroU16>,
    /// Address of this machine that node ports listen on [default: all]
    #[arg(long, default_value_if("local_only", "true", "127.0.0.1"), value_name = "ADDRESS", value_delimiter = ',', value_parser = item::<IpAddr>)]
    pub node_port_address: Vec<IpAddr>,
    /// Maximum number of pods on this node
    #[arg(long, default_value_t = 250, value_name = "N")]
    pub max_pods: u32,
    /// Loopback port that forwards to a healthy API server; 0: any free one [default: the previous one, else 6440 or the next
    /// free one below]
    #[arg(long, value_name = "PORT")]
    pub forwarder_port: Option<u16>,
    /// Directory for new persistent volumes, on another disk for example; remembered for later starts [default: agent/volumes in
    /// the data directory]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    pub volume_dir: Option<PathBuf>,
    /// How pod traffic leaves the cluster
    #[arg(long, value_name = "WAY", default_value = "auto")]
    pub egress: Egress,
    /// How Service traffic reaches its backends
    #[arg(long, value_name = "MODE", default_value = "auto")]
    pub proxy_mode: ProxyMode,
    /// Cluster size from which this node receives the endpoints only of the Services that it uses [default: 50]
    #[arg(long, value_name = "NODES")]
    pub on_demand_endpoints: Option<u32>,
    #[command(flatten)]
    pub ingress: ingress::IngressArgs,
    #[command(flatten)]
    pub kubelet: kubelet::KubeletArgs,
    #[command(flatten)]
    pub devices: devices::DeviceArgs,
    /// Unsafe sysctls that pods may set, separated by commas; may end in a wildcard (kernel.msg*)
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = sysctls)]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Whether containers without a seccomp profile get RuntimeDefault; false leaves them unconfined [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub seccomp_default: Option<bool>,
    /// Whether containers of Burstable pods may swap, in proportion to their memory requests [default: NoSwap]
    #[arg(long, value_name = "BEHAVIOR")]
    pub swap_behavior: Option<SwapBehavior>,
    /// Evict pods below these levels, such as 'memory.available<500Mi,nodefs.available<10%'; '' evicts none [default: 100Mi of
    /// memory; 5% of the disk, its inodes and the PIDs, but at most 1Gi, 10000 and 500]
    #[arg(long, value_name = "THRESHOLDS")]
    pub eviction_hard: Option<skiff_node_agent::Thresholds>,
    /// How long a pressure condition stays after its cause has gone [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub eviction_pressure_transition_period: Option<std::time::Duration>,
    /// How long open connections go on after a restart or an upgrade of the agent; 0s turns graceful restarts off [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub drain_timeout: Option<std::time::Duration>,
    /// Registry (host or host:port) that may use plain HTTP or an unverified certificate
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = registry)]
    pub insecure_registry: Vec<String>,
    /// Mirror of a registry (* for all), tried before it: a host, host:port or a URL, with or without a path
    #[arg(long, value_name = "REGISTRY=MIRROR", value_parser = mirror)]
    pub registry_mirror: Vec<(String, String)>,
    /// Mirrors, logins and certificates of registries, as in k3s's registries.yaml
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    pub private_registry: Option<PathBuf>,
}

#[derive(Args, Clone)]
pub struct AgentArgs {
    /// Join the cluster at https://HOST:PORT (default port: 6443); needs a token, and only at the first start
    #[arg(long, value_name = "URL")]
    pub join: Option<String>,
    #[command(flatten)]
    pub token: JoinTokenArgs,
    /// Join the server that runs with the same data directory, without a token; takes precedence over --join
    #[arg(long)]
    pub local_server: bool,
    #[command(flatten)]
    pub node: NodeArgs,
    /// Pod CIDR; must match the server's [default: the server's]
    #[arg(long, value_name = "CIDR")]
    pub cluster_cidr: Option<DualRange>,
    /// Service CIDR; must match the server's [default: the server's]
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<DualRange>,
    /// Cluster DNS domain; must match the server's [default: the server's]
    #[arg(long, value_name = "DOMAIN")]
    pub cluster_domain: Option<String>,
}

#[derive(Args, Clone)]
pub struct KubeconfigArgs {
    /// Print the file's path instead of its content
    #[arg(long)]
    pub path: bool,
    /// For this server, https://host:port [default: the virtual IP, else the forwarder of the agent on this machine, else a context per server]
    #[arg(long, value_name = "URL", conflicts_with = "path")]
    pub server: Option<String>,
    /// Add this cluster to $KUBECONFIG or ~/.kube/config instead of printing it; repeat within 90 days to renew the certificate
    #[arg(long, conflicts_with = "path")]
    pub merge: bool,
    /// With --merge: the name of the context [default: skiff, or skiff-NAME for a named cluster]
    #[arg(long, value_name = "NAME", requires = "merge", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub context: Option<String>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        super::Cli::command().debug_assert();
    }
}

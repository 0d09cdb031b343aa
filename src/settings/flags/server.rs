//! The settings of a server.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use skiff_control::{Component, DualRange, KubernetesVersion, Pool};
use skiff_protocol::ports::NodePortRange;

use super::{AcmeArgs, OidcArgs, ScheduleArgs, TokenArgs};
use crate::{
    server_url::API_PORT,
    settings::{
        key::settings,
        values::{absolute, component, item, path},
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsVersion {
    #[value(name = "1.2")]
    V1_2,
    #[value(name = "1.3")]
    V1_3,
}

settings! {
    pub struct ServerArgs {
        /// Address that the API server listens on; loopback in a closed cluster
        #[arg(
            long,
            default_value = "0.0.0.0",
            default_value_if("local_only", "true", "127.0.0.1"),
            value_name = "ADDRESS"
        )]
        pub listen: IpAddr => Remembered(Address),
        /// Port of the API server; 0: any free one
        #[arg(long, default_value_t = API_PORT)]
        pub port: u16 => Remembered,
        /// Address other machines and pods reach the API server at [default: that of --listen, or of the
        /// default route]
        #[arg(long, value_name = "ADDRESS")]
        pub advertise: Option<IpAddr> => Remembered,
        /// Unused IPv4 address in the servers' subnet at which one healthy server answers; needs root; the
        /// same on every server
        #[arg(long, value_name = "ADDRESS")]
        pub virtual_ip: Option<Ipv4Addr> => Remembered,
        /// Additional DNS name or IP address for the server's certificate; may be repeated
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = item::<String>)]
        pub tls_san: Vec<String> => Remembered,
        /// Pod CIDR, with a second one for dual-stack; each node gets a /24 (see --node-cidr-mask-size) and a
        /// /64 [default: the cluster's; for a new one 10.244.0.0/16, unless the host uses that]
        #[arg(long, value_name = "CIDR[,IPV6-CIDR]")]
        pub cluster_cidr: Option<DualRange> => Fixed,
        /// Prefix length of the IPv4 podCIDR that a new node gets from --cluster-cidr, 16 to 28; the same on
        /// every server [default: 24]
        #[arg(long, value_name = "BITS")]
        pub node_cidr_mask_size: Option<u8> => Remembered,
        /// Service CIDR, with a second one for dual-stack [default: the cluster's; for a new one
        /// 10.96.0.0/16, unless the host uses that]
        #[arg(long, value_name = "CIDR[,IPV6-CIDR]")]
        pub service_cidr: Option<DualRange> => Fixed,
        /// Range of node ports; the same on every server [default: 30000-32767]
        #[arg(long, value_name = "FIRST-LAST")]
        pub service_node_port_range: Option<NodePortRange> => Remembered,
        /// Cluster DNS domain [default: the cluster's; for a new one cluster.local]
        #[arg(long, value_name = "DOMAIN")]
        pub cluster_domain: Option<String> => Fixed,
        /// Addresses for services of type LoadBalancer: ranges, CIDRs, single ones, separated by commas; the
        /// same on every server [default: services have the addresses of the nodes]
        #[arg(long, value_name = "ADDRESSES")]
        pub load_balancer_pool: Option<Pool> => Remembered,
        /// Built-in components to switch off, separated by commas: gateway, hpa, ingress, metrics,
        /// servicelb; the same on every server
        #[arg(long, value_name = "COMPONENTS", value_delimiter = ',', value_parser = component)]
        pub disable: Vec<Component> => Remembered,
        /// Whether the built-in classes stand in for nginx, traefik, standard and local-path; stored in the
        /// cluster [default: true for a new cluster of `skiff up`, else unchanged]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
        pub class_aliases: Option<bool> => Stored,
        /// Version of Kubernetes whose API the cluster has, 1.34 to 1.37; stored in the cluster, and can only
        /// be raised [default: the cluster's; for a new one the latest]
        #[arg(long, value_name = "VERSION")]
        pub emulated_version: Option<KubernetesVersion> => Stored,
        /// Let container engines on other machines use the image registry on the API port
        #[arg(long)]
        pub expose_registry: bool => Remembered,
        /// Folder of manifests to apply at the start and whenever they change
        #[arg(long, value_name = "DIR", value_parser = absolute)]
        pub manifests: Option<PathBuf> => Remembered,
        /// Minimum TLS version of API clients
        #[arg(long, value_name = "VERSION", default_value = "1.3")]
        pub tls_min_version: TlsVersion => Remembered,
        /// Policy (audit.k8s.io/v1) of the audit log
        #[arg(long, value_name = "FILE", requires = "audit_log_path", value_parser = path())]
        pub audit_policy_file: Option<PathBuf> => Remembered(File),
        /// Audit log; -: standard output
        #[arg(long, value_name = "FILE", requires = "audit_policy_file", value_parser = path())]
        pub audit_log_path: Option<PathBuf> => Remembered(Log),
        /// Size in megabytes at which the audit log is rotated
        #[arg(long, value_name = "MB", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
        pub audit_log_maxsize: u64 => Remembered,
        /// Number of rotated audit logs to keep; 0: all
        #[arg(long, value_name = "N", default_value_t = 10)]
        pub audit_log_maxbackup: usize => Remembered,
        /// Days to keep rotated audit logs; 0: no limit
        #[arg(long, value_name = "DAYS", default_value_t = 0)]
        pub audit_log_maxage: u64 => Remembered,
    }
    sections {
        pub tokens: TokenArgs,
        pub oidc: OidcArgs,
        pub acme: AcmeArgs,
        pub backups: ScheduleArgs,
    }
}

impl ServerArgs {
    /// Refuses a pool of addresses without the load balancer that assigns them.
    pub(in crate::settings) fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.load_balancer_pool.is_none() || !self.disable.contains(&Component::ServiceLb),
            "--load-balancer-pool needs the built-in load balancer, which --disable servicelb switches off; \
             leave one of them out, or drop a remembered one with --unset"
        );
        Ok(())
    }

    /// Returns the audit log's settings, if it is enabled.
    pub fn audit(&self) -> Option<skiff_control::audit::Config> {
        Some(skiff_control::audit::Config {
            policy: self.audit_policy_file.clone()?,
            path: self.audit_log_path.clone()?,
            unconfirmed_path: None,
            follows_links: true,
            rotation: skiff_control::audit::Rotation {
                max_size: self.audit_log_maxsize,
                max_backups: self.audit_log_maxbackup,
                max_age: self.audit_log_maxage,
            },
        })
    }
}

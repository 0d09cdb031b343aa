//! The definitions of all settings, by subject. Each is a flag, and a key of the configuration file.

mod acme;
mod backups;
mod devices;
mod ingress;
mod join;
mod kubelet;
mod node;
mod oidc;
mod server;
mod tokens;

use self::{
    acme::AcmeArgs, devices::DeviceArgs, ingress::IngressArgs, kubelet::KubeletArgs, tokens::TokenArgs,
};
pub use self::{
    backups::ScheduleArgs,
    join::JoinArgs,
    node::{Egress, NodeArgs, ProxyMode, SwapBehavior},
    oidc::OidcArgs,
    server::{ServerArgs, TlsVersion},
    tokens::read_signing_key,
};

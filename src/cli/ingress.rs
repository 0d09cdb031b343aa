//! Flags of the built-in Ingress.

use std::net::IpAddr;

use ipnet::IpNet;

#[derive(clap::Args, Clone, Default)]
pub struct IngressArgs {
    /// Host address that the built-in Ingress listens on [default: all]
    #[arg(long, value_name = "ADDRESS")]
    ingress_address: Option<IpAddr>,
    /// HTTP port of the built-in Ingress [default: 80 if permitted, else 8080]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    ingress_http_port: Option<u16>,
    /// HTTPS port of the built-in Ingress [default: 443 if permitted, else 8443]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    ingress_https_port: Option<u16>,
    /// Clients whose X-Forwarded-* headers the built-in Ingress keeps; may be repeated
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = network)]
    ingress_trusted_proxy: Vec<IpNet>,
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    text.parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        .map_err(|_| "expected a CIDR such as 192.0.2.0/24, or an IP address")
}

impl IngressArgs {
    /// Returns the agent's settings.
    pub fn config(&self) -> skiff_node_agent::IngressConfig {
        skiff_node_agent::IngressConfig {
            address: self.ingress_address,
            http_port: self.ingress_http_port,
            https_port: self.ingress_https_port,
            trusted_proxies: self.ingress_trusted_proxy.clone(),
        }
    }

    /// Listens on all addresses, with the ports of `config`.
    pub fn listen_everywhere(&mut self, config: &skiff_node_agent::IngressConfig) {
        self.ingress_address = None;
        self.ingress_http_port = config.http_port;
        self.ingress_https_port = config.https_port;
    }

    /// Returns the flags again, for a child process.
    pub fn arguments(&self) -> Vec<String> {
        let mut out = Vec::new();
        out.extend(
            self.ingress_address
                .map(|address| format!("--ingress-address={address}")),
        );
        out.extend(
            self.ingress_http_port
                .map(|port| format!("--ingress-http-port={port}")),
        );
        out.extend(
            self.ingress_https_port
                .map(|port| format!("--ingress-https-port={port}")),
        );
        out.extend(
            self.ingress_trusted_proxy
                .iter()
                .map(|network| format!("--ingress-trusted-proxy={network}")),
        );
        out
    }
}

//! Flags of the built-in Ingress.

use std::{net::IpAddr, time::Duration};

use ipnet::IpNet;

use crate::settings::{key::settings, values::duration};

settings! {
    #[derive(Default)]
    pub struct IngressArgs {
        /// Host address that the built-in Ingress listens on [default: all, or loopback in a closed cluster]
        #[arg(
            long,
            value_name = "ADDRESS",
            default_value_if("local_only", "true", "127.0.0.1")
        )]
        ingress_address: Option<IpAddr> => Remembered(Address),
        /// HTTP port of the built-in Ingress [default: 80 if permitted, else 8080]
        #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
        ingress_http_port: Option<u16> => Remembered,
        /// HTTPS port of the built-in Ingress [default: 443 if permitted, else 8443]
        #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
        ingress_https_port: Option<u16> => Remembered,
        /// Clients whose X-Forwarded-* headers the built-in Ingress keeps; may be repeated
        #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = network)]
        ingress_trusted_proxy: Vec<IpNet> => Remembered,
        /// Expect a PROXY protocol header, version 1 or 2, on each connection from a trusted proxy to the
        /// Ingress or a Gateway
        #[arg(long)]
        ingress_proxy_protocol: bool => Remembered,
        /// How long the built-in Ingress waits for a response, unless the route says otherwise; 0s is forever
        /// [default: 60s]
        #[arg(long, value_name = "DURATION", value_parser = timeout)]
        ingress_response_timeout: Option<Duration> => Remembered,
        /// How long the built-in Ingress keeps an unused connection to a backend, unless the backend's
        /// Keep-Alive header names a shorter time [default: 30s]
        #[arg(long, value_name = "DURATION", value_parser = idle_timeout)]
        ingress_backend_idle_timeout: Option<Duration> => Remembered,
        /// Log each request of Ingresses and Gateways to access.log in the agent's data directory
        #[arg(long)]
        ingress_access_log: bool => Remembered,
    }
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration(text)?;
    let is_valid =
        timeout.is_zero() || (Duration::from_millis(1)..=Duration::from_hours(24)).contains(&timeout);
    if !is_valid {
        return Err("must be 0s, or between 1ms and 24h".to_owned());
    }
    Ok(timeout)
}

fn idle_timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration(text)?;
    if !(Duration::from_millis(100)..=Duration::from_hours(24)).contains(&timeout) {
        return Err("must be between 100ms and 24h".to_owned());
    }
    Ok(timeout)
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    text.parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        .map_err(|_| "expected a CIDR such as 192.0.2.0/24, or an IP address")
}

impl IngressArgs {
    /// Refuses the PROXY protocol without a proxy that may use it.
    pub(in crate::settings) fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.ingress_proxy_protocol || !self.ingress_trusted_proxy.is_empty(),
            "--ingress-proxy-protocol needs --ingress-trusted-proxy with the addresses of your load balancer, \
             because whoever sends that header can claim any address"
        );
        Ok(())
    }

    /// Returns the agent's settings.
    pub fn config(&self) -> skiff_node_agent::IngressConfig {
        skiff_node_agent::IngressConfig {
            address: self.ingress_address,
            http_port: self.ingress_http_port,
            https_port: self.ingress_https_port,
            trusted_proxies: self.ingress_trusted_proxy.clone(),
            proxy_protocol: self.ingress_proxy_protocol,
            response_timeout: self.ingress_response_timeout,
            backend_idle_timeout: self.ingress_backend_idle_timeout,
            access_log: self.ingress_access_log,
        }
    }

    /// Listens on all addresses, with the ports of `config`.
    pub fn listen_everywhere(&mut self, config: &skiff_node_agent::IngressConfig) {
        self.ingress_address = None;
        self.ingress_http_port = config.http_port;
        self.ingress_https_port = config.https_port;
    }
}

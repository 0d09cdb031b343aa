//! Keeps a pull from taking a listener of the cluster for a registry. Over plain HTTP, or with an unverified
//! certificate, only the address says who answers, and tenants can listen at a node's addresses.

use std::{error::Error, net::SocketAddr, time::Instant};

use futures::future::BoxFuture;

use super::{Registries, endpoint::Location};

/// Knows who listens at the cluster's addresses.
pub trait ListenerCheck: Send + Sync {
    /// Checks the server at `address`, which a URL calls `host`, for connections that began at `since` or
    /// later.
    ///
    /// # Errors
    /// The server may be a tenant's. The text says how to allow it.
    fn check<'a>(
        &'a self,
        host: &'a str,
        address: SocketAddr,
        since: Instant,
    ) -> BoxFuture<'a, Result<(), Box<dyn Error + Send + Sync>>>;
}

/// Returns the hosts and ports of the configured registries and mirrors that no certificate vouches for. It
/// leaves out those that are named without a port.
pub fn unverified_addresses(
    insecure: &[String],
    mirrors: &[(String, String)],
    registries: &Registries,
) -> Vec<(String, u16)> {
    let in_flags = insecure.iter().chain(mirrors.iter().map(|(_, mirror)| mirror));
    let in_file = registries
        .mirrors
        .iter()
        .flat_map(|(_, mirrors)| &mirrors.endpoints);
    let with_settings = registries.tls.iter().map(|(host, _)| host);
    let is_unverified = |location: &Location| {
        // A location without endpoints is never connected to.
        let mut endpoints = location.endpoints(insecure).into_iter().flatten();
        registries.tls_of(&location.host).skips_verification
            || endpoints.any(|endpoint| endpoint.root.scheme() == "http" || !endpoint.verify)
    };
    // A range of addresses parses as a location without a port.
    let locations = in_flags
        .chain(in_file)
        .chain(with_settings)
        .filter_map(|text| Location::parse(text).ok());
    locations
        .filter(is_unverified)
        .filter_map(|location| location.host_and_port())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unverified_registries_with_a_port_are_listed() {
        let insecure = [
            "192.0.2.1:5000",
            "192.0.2.2",
            "192.0.2.0/24",
            "registry.test:5000",
        ]
        .map(str::to_owned);
        let mirrors = [
            "localhost:5001",
            "http://198.51.100.1:80/v2",
            "198.51.100.2:5000",
            "[::1]:5002",
            "[::1]",
        ];
        let mirrors = mirrors.map(|mirror| ("*".to_owned(), mirror.to_owned()));
        let listed = unverified_addresses(&insecure, &mirrors, &Registries::default());
        assert_eq!(
            Vec::from_iter(listed.iter().map(|(host, port)| format!("{host} {port}"))),
            [
                "192.0.2.1 5000",
                "registry.test 5000",
                "127.0.0.1 5001",
                "198.51.100.1 80",
                "::1 5002"
            ]
        );
    }
}

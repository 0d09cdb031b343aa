//! The host's addresses and ports that belong to a namespace which cannot listen there.
//!
//! A listener on all addresses keeps a load balancer from binding its own address with that port, and the
//! kernel then gives it the load balancer's clients. It must turn them away, unless it is of the same
//! namespace.

use std::{collections::HashMap, io, net::SocketAddr};

use parking_lot::RwLock;

use crate::Protocol;

/// The namespace that each withheld address and port belongs to.
#[derive(Debug, Default)]
pub struct Withheld(RwLock<HashMap<(Protocol, SocketAddr), String>>);

impl Withheld {
    /// Replaces all entries.
    pub fn set(&self, entries: HashMap<(Protocol, SocketAddr), String>) {
        *self.0.write() = entries;
    }

    /// Whether a listener on the host must turn a client away. `service` is the listener's `NAMESPACE/NAME`,
    /// or `None` if it serves all namespaces. `destination` is called only if there are entries, and a client
    /// whose destination is unknown is then turned away.
    pub fn refuses(
        &self,
        service: Option<&str>,
        protocol: Protocol,
        destination: impl FnOnce() -> io::Result<SocketAddr>,
    ) -> bool {
        let entries = self.0.read();
        if entries.is_empty() {
            return false;
        }
        let Ok(to) = destination() else { return true };
        let to = SocketAddr::new(to.ip().to_canonical(), to.port());
        let own = service
            .and_then(|name| name.split_once('/'))
            .map(|(namespace, _)| namespace);
        entries
            .get(&(protocol, to))
            .is_some_and(|namespace| own != Some(namespace.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listeners_of_its_namespace_serve_a_withheld_address() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let withheld = Withheld::default();
        withheld.set([((Protocol::Tcp, address("192.0.2.7:80")), "blue".to_owned())].into());
        for (service, protocol, to, is_refused) in [
            (Some("red/a"), Protocol::Tcp, "[::ffff:192.0.2.7]:80", true),
            (None, Protocol::Tcp, "192.0.2.7:80", true),
            (Some("blue/a:hostport"), Protocol::Tcp, "192.0.2.7:80", false),
            (Some("red/a"), Protocol::Udp, "192.0.2.7:80", false),
            (Some("red/a"), Protocol::Tcp, "192.0.2.1:80", false),
        ] {
            let refuses = withheld.refuses(service, protocol, || Ok(address(to)));
            assert_eq!(refuses, is_refused, "{service:?} {protocol:?} {to}");
        }
    }
}

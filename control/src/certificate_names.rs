//! The names in a member's serving certificate, which follow its machine's addresses and host name.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
};

use crate::{member::Config, pki};

/// Returns the addresses and the host name under which clients may reach this machine. It is called every few
/// seconds, and must not block.
pub type FindLocalNames = Box<dyn Fn() -> io::Result<Vec<String>> + Send + Sync>;

/// The source of the names of a serving certificate.
pub(crate) struct CertificateNames {
    /// The names that never change while the member runs.
    fixed: Vec<String>,
    find_local: FindLocalNames,
    /// The machine's names as last read.
    local: Vec<String>,
    is_failing: bool,
}

impl CertificateNames {
    /// Takes [`Config::local_names`] out of the configuration.
    pub fn take_from(config: &mut Config) -> Self {
        let first_service = Ipv4Addr::from_bits(config.service_cidr.v4.network().to_bits() + 1);
        let mut fixed = pki::server_names(&[first_service.into()], &config.names, &config.cluster_domain);
        fixed.push(pki::member_name(config.identity.id));
        let find_local = std::mem::replace(&mut config.local_names, Box::new(|| Ok(Vec::new())));
        Self::new(fixed, find_local)
    }

    fn new(fixed: Vec<String>, find_local: FindLocalNames) -> Self {
        Self {
            fixed,
            find_local,
            local: Vec::new(),
            is_failing: false,
        }
    }

    /// Returns the names for a member that advertises `advertised`. If the machine's names cannot be read,
    /// the previous ones stay.
    pub fn current(&mut self, advertised: IpAddr) -> Vec<String> {
        match (self.find_local)() {
            Ok(local) => {
                self.local = local;
                self.is_failing = false;
            }
            Err(error) => {
                if !self.is_failing {
                    tracing::warn!(%error, "cannot list this machine's addresses for the server's certificate");
                }
                self.is_failing = true;
            }
        }
        // Members recognise each other by their names, and a DHCP server may choose a machine's host name.
        let local = self.local.iter().filter(|name| !pki::is_member_name(name));
        let mut all = self.fixed.clone();
        for name in std::iter::once(&advertised.to_string()).chain(local) {
            if !all.contains(name) {
                all.push(name.clone());
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn names_follow_the_machine_outlast_a_failed_read_and_never_name_another_member() {
        let reads = [
            Some("box 10.0.0.5"),
            Some("box 10.0.0.5 10.8.0.2"),
            None,
            Some("member-2.skiff 203.0.113.9"),
        ];
        let reads = Mutex::new(reads.into_iter());
        let find = move || match reads.lock().next().unwrap() {
            Some(names) => Ok(names.split(' ').map(str::to_owned).collect()),
            None => Err(io::ErrorKind::Other.into()),
        };
        let mut names = CertificateNames::new(vec![pki::member_name(1)], Box::new(find));
        for local in [
            " box 10.0.0.5",
            " box 10.0.0.5 10.8.0.2",
            " box 10.0.0.5 10.8.0.2",
            "",
        ] {
            let current = names.current([203, 0, 113, 9].into()).join(" ");
            assert_eq!(current, format!("member-1.skiff 203.0.113.9{local}"));
        }
    }
}

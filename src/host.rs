//! This machine's names, addresses and ports.

use std::{
    io,
    net::{IpAddr, TcpListener},
};

use anyhow::{Context as _, Result, bail, ensure};
use nix::unistd::getuid;
use rustls::pki_types::DnsName;
use skiff_node_agent::local_addresses::{self, DefaultAddress, LocalAddresses};

use crate::server_url;

/// How many addresses [`names_at`] returns. Other software may put thousands on a machine, and TLS clients
/// limit a certificate's size.
const MAX_ADDRESSES: usize = 64;

/// Returns the address that this machine publishes unless it is given one.
pub fn default_address() -> Result<DefaultAddress> {
    local_addresses::default_address().context("list this machine's addresses")
}

/// Returns the port of a server's URL that is known to name this machine. No name is looked up.
pub fn local_port(url: &str) -> Option<u16> {
    let authority = server_url::authority(url).ok()?;
    let (name, port) = authority.rsplit_once(':')?;
    let is_local = server_url::is_loopback(url)
        || match name.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => local_addresses::has(address).ok()?,
            Err(_) => host_name().is_ok_and(|own| own.eq_ignore_ascii_case(name)),
        };
    if !is_local {
        return None;
    }
    port.parse().ok()
}

/// Whether a socket that listens on `listen` accepts connections to the local address `address`.
pub fn accepts_at(listen: IpAddr, address: IpAddr) -> bool {
    match listen.to_canonical() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.is_ipv4(),
        listen => listen.is_unspecified() || listen == address,
    }
}

/// Returns the names under which clients reach a server that listens on `listen`: the machine's stable
/// addresses there, except the `excluded` ones, and its host name unless the server stays on loopback.
pub fn names_at(listen: IpAddr, excluded: impl Fn(IpAddr) -> bool) -> io::Result<Vec<String>> {
    let listen = listen.to_canonical();
    let mut addresses = vec![listen];
    if listen.is_unspecified() {
        let local = LocalAddresses::read()?;
        let covered = local
            .stable()
            .filter(|ip| accepts_at(listen, *ip) && !excluded(*ip));
        addresses = covered.take(MAX_ADDRESSES).collect();
        addresses.sort();
    }
    let mut names: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    if !listen.is_loopback() {
        names.extend(as_dns_name(&nix::unistd::gethostname()?.to_string_lossy()));
    }
    Ok(names)
}

/// Returns a host name as a certificate has it, or `None` if it is no DNS name. The kernel accepts any bytes
/// as a host name.
fn as_dns_name(host_name: &str) -> Option<String> {
    let name = host_name.trim_end_matches('.').to_ascii_lowercase();
    DnsName::try_from(name.as_str()).is_ok().then_some(name)
}

pub fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("read the host name")?;
    Ok(name.to_string_lossy().into_owned())
}

/// Returns the name of the user.
pub fn login() -> String {
    skiff_node_agent::login(getuid()).unwrap_or_else(|| getuid().to_string())
}

/// Fails if the kernel would not let a socket listen on `address`. That is not always an address which the
/// machine has, because `net.ipv4.ip_nonlocal_bind` allows any.
pub fn require_bindable(address: IpAddr) -> Result<()> {
    let is_missing =
        TcpListener::bind((address, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable);
    ensure!(!is_missing, "this machine does not have the address {address}");
    Ok(())
}

/// Fails if a TCP port is taken. `option` is the flag that chooses another.
pub fn require_free_port(address: IpAddr, port: u16, option: &str) -> Result<()> {
    if let Err(missing) = require_bindable(address) {
        bail!("{missing}: choose another, or drop a remembered one with --unset NAME");
    }
    TcpListener::bind((address, port)).map(drop).with_context(|| {
        format!("port {port} is in use on {address}: stop the process that listens on it, or choose another with {option}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_that_is_no_dns_name_stays_out_of_certificates() {
        assert_eq!(as_dns_name("My_Box.lan.").as_deref(), Some("my_box.lan"));
        for name in [
            "",
            "(none)",
            "büro",
            "my box",
            "*.example.com",
            "10.0.0.1",
            "::1",
            "a..b",
            "-a",
        ] {
            assert_eq!(as_dns_name(name), None, "{name}");
        }
    }

    #[test]
    fn a_server_on_loopback_reveals_nothing_of_its_machine() {
        let names = names_at([127, 64, 0, 1].into(), |_| false).unwrap();
        assert_eq!(names, ["127.64.0.1"]);
    }
}

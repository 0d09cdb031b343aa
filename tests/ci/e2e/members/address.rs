//! Servers whose machines get another address while they run.

use std::net::Ipv4Addr;

use anyhow::Result;
use skiff_tests::{Host, Lan, User, eventually};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        endpoints_and_certificates_follow_a_servers_address;
}

fn endpoints_and_certificates_follow_a_servers_address(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (first, second) = (lan.host(user)?, lan.host(user)?);
    first.serve("")?;
    move_to(&first, 97, &[&first])?;
    let token = first.skiff("token --server").ok()?;
    second.serve(["--join", &first.url(), "--token", token.trim()])?;
    // Two servers have no quorum until they have found each other again.
    move_to(&first, 98, &[&first, &second])?;
    move_to(&second, 99, &[&first, &second])
}

/// Changes a server's address, and reads the endpoints there, which verifies the certificate too.
fn move_to(server: &Host, last_byte: u8, all: &[&Host]) -> Result<()> {
    server
        .link()
        .change_address(Ipv4Addr::new(192, 168, 50, last_byte))?;
    let url = server.url();
    let addresses: Vec<String> = all.iter().map(|host| host.address().to_string()).collect();
    eventually("the new endpoints", || {
        let get = "-n default get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[0]}";
        same(
            server.kubectl(format!("--server {url} {get}")).ok()?,
            addresses.join(" "),
        )
    })?;
    has(&server.skiff("token create --print-join-command").ok()?, &[&url])
}

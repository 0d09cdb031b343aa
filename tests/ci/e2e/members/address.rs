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
    let first = lan.host(user)?;
    let second = lan.host(user)?;
    first.serve("")?;
    move_to(&first, 97, &[&first])?;
    let token = first.skiff("token --server").succeeds()?;
    second.serve(["--join", &first.url(), "--token", token.trim()])?;
    // Two servers have no quorum until they have found each other again.
    move_to(&first, 98, &[&first, &second])?;
    move_to(&second, 99, &[&first, &second])?;
    kubeconfigs_work_or_say_why_not(&first, &second)
}

/// Gives the joined server another address, as a VPN does, and exports kubeconfigs for the names of its
/// machine.
fn kubeconfigs_work_or_say_why_not(first: &Host, joined: &Host) -> Result<()> {
    joined.link().netns().ip("address add 10.8.0.2/24 dev eth0")?;
    joined.link().netns().ip("address add 169.254.7.7/16 dev eth0")?;
    let file = joined.home().join("exported");
    let export = |server: &Host, host: &str| -> Result<String> {
        let output = server.skiff(format!("kubeconfig --server https://{host}"));
        let warnings = output.stderr.clone();
        std::fs::write(&file, output.succeeds()?)?;
        Ok(warnings)
    };
    let ask = |flags: &str| {
        joined.kubectl(format!(
            "--kubeconfig {} get --raw /version {flags}",
            file.display()
        ))
    };
    // The other server knows of the address once the first command has returned.
    for server in [joined, first] {
        same(export(server, "10.8.0.2:6443")?.as_str(), "")?;
        ask("").succeeds()?;
    }
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
    let host_name = host_name.trim();
    // The kernel's default and a container's numeric ID are no DNS names.
    if host_name.starts_with(|first: char| first.is_ascii_alphabetic()) {
        ask(&format!("--tls-server-name {host_name}")).succeeds()?;
    }
    has(&export(joined, "169.254.7.7:6443")?, &["--tls-san 169.254.7.7"])?;
    has(&ask("").fails(1)?, &["not 169.254.7.7"])?;
    has(&export(joined, "10.8.0.2")?, &["add :6443"])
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
            server.kubectl(format!("--server {url} {get}")).succeeds()?,
            addresses.join(" "),
        )
    })?;
    has(
        &server.skiff("token create --print-join-command").succeeds()?,
        &[&url],
    )
}

//! Checks `--virtual-ip` against the other flags and this machine.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context as _, Result, ensure};
use skiff_control::Pool;

use super::ServerArgs;

/// Refuses a virtual IP that this server could not hold. Changes nothing.
pub fn check(args: &ServerArgs, node_ip: Option<IpAddr>) -> Result<()> {
    let Some(address) = args.virtual_ip else {
        return Ok(());
    };
    check_flags(address, args, node_ip)
        .and_then(|()| check_machine(address, args.listen))
        .with_context(|| format!("cannot use --virtual-ip {address}"))
}

fn check_flags(address: Ipv4Addr, args: &ServerArgs, node_ip: Option<IpAddr>) -> Result<()> {
    ensure!(
        args.listen.is_unspecified(),
        "--listen {} restricts the server to one address; leave --listen out",
        args.listen
    );
    ensure!(
        args.port != 0,
        "it needs a fixed --port, the same on every server"
    );
    for (flag, own) in [("--advertise", args.advertise), ("--node-ip", node_ip)] {
        ensure!(
            own.map(|own| own.to_canonical()) != Some(IpAddr::V4(address)),
            "{flag} must be an address that stays on this machine"
        );
    }
    let mut pool = args.load_balancer_pool.iter().flat_map(Pool::ranges);
    ensure!(
        !pool.any(|(first, last)| (first..=last).contains(&address)),
        "it is in --load-balancer-pool; choose an address outside the pool"
    );
    Ok(())
}

fn check_machine(address: Ipv4Addr, listen: IpAddr) -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "only root can add an address to an interface; run the server as root, or use a load balancer and --tls-san"
    );
    // A kernel without IPv6 lacks the setting, and listening then reports the error.
    let is_v6_only = listen.is_ipv6()
        && std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|value| value.trim() == "1");
    ensure!(
        !is_v6_only,
        "--listen {listen} excludes IPv4, because net.ipv6.bindv6only is set"
    );
    Ok(skiff_node_agent::virtual_ip::check(address)?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        server: ServerArgs,
    }

    #[test]
    fn a_flag_that_contradicts_the_virtual_ip_is_named() {
        let address = Ipv4Addr::new(192, 0, 2, 9);
        let with = |flag: &str, value: &str, node_ip: Option<IpAddr>| {
            check_flags(
                address,
                &Flags::try_parse_from(["skiff", flag, value]).unwrap().server,
                node_ip,
            )
        };
        for (flag, good, bad) in [
            ("--listen", "::", "192.0.2.1"),
            ("--listen", "0.0.0.0", "192.0.2.9"),
            ("--port", "443", "0"),
            ("--advertise", "192.0.2.1", "192.0.2.9"),
            ("--load-balancer-pool", "192.0.2.8", "192.0.2.5-192.0.2.9"),
        ] {
            with(flag, good, None).unwrap();
            assert!(with(flag, bad, None).unwrap_err().to_string().contains(flag));
        }
        assert!(with("--port", "443", Some(address.into())).is_err());
    }
}

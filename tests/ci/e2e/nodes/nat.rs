//! Workers that only dial out.

use anyhow::{Result, ensure};
use skiff_tests::{Lan, User, eventually, web_service};

use super::{address_of, inside, web};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        workers_with_one_address_behind_two_nats_survive_lost_mappings;
}

fn workers_with_one_address_behind_two_nats_survive_lost_mappings(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, public) = (lan.host(user)?, lan.host(user)?);
    let one = lan.host_behind_router(user, 1500)?;
    let two = lan.host_behind_router(user, 1500)?;
    two.link().change_address(one.address())?;
    server.serve("")?;
    let hosts = [("public", &public), ("one", &one), ("two", &two)];
    for (_, host) in hosts {
        host.join(&server, "")?;
        // Only a ready node's address can clash.
        server.wait_nodes_ready(&[host])?;
    }
    let ns = server.namespace()?;
    for (name, host) in hosts {
        ns.apply(&[web(&server, name, host)?, web_service(name)])?;
    }
    let names = hosts.map(|(name, _)| name);
    for name in names {
        ns.wait_ready(name)?;
    }
    let all_paths_work = || -> Result<()> {
        for to in names {
            let address = format!("{}:8080", address_of(&ns, to)?);
            for from in names.into_iter().filter(|from| *from != to) {
                for target in [address.as_str(), to] {
                    let script = format!("timeout 3 wget -q -O - http://{target}/");
                    eventually(&format!("{from} to reach {target}"), || {
                        has(&inside(&ns, from, &script)?, &[&format!("Hello from {to}")])
                    })?;
                }
            }
        }
        for name in names {
            ns.kubectl(["logs", name]).ok()?;
        }
        Ok(())
    };
    let logged = |text: &str| -> Result<usize> {
        let log = std::fs::read_to_string(server.home().join("server.log"))?;
        Ok(log.matches(text).count())
    };
    all_paths_work()?;

    // Only one router loses its mappings, so that the other worker's end of the relayed stream stays open.
    let (connected, disconnected) = (logged("node connected")?, logged("node disconnected")?);
    two.link().lose_nat_mappings()?;
    // This request leaves unacknowledged data in the dead tunnel, which stops keepalive. The request itself may fail.
    let _ = ns.kubectl("logs two --request-timeout=5s").ok();
    eventually(
        "the worker to reconnect, and the server to close the dead tunnel",
        || {
            ensure!(logged("node connected")? > connected);
            ensure!(logged("node disconnected")? > disconnected);
            Ok(())
        },
    )?;
    all_paths_work()?;
    let restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    same(ns.kubectl(["get", "pods", "-o", restarts]).ok()?.trim(), "0 0 0")
}

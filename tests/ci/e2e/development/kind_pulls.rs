//! The pulls of a kind node: the files that configure them, and the loopback of its machine.

use std::{fs, net::Ipv4Addr};

use anyhow::Result;
use skiff_tests::{Lan, Registry, User, run};

use super::Named;
use crate::has;

skiff_tests::cases! {
    ordinary: pulls_follow_the_nodes_files_and_alone_reach_the_machines_loopback;
}

fn pulls_follow_the_nodes_files_and_alone_reach_the_machines_loopback(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _named = Named(&host);
    let _registry = Registry::in_network(host.link().netns(), Ipv4Addr::LOCALHOST)?;
    host.skiff("kind link ~/bin").succeeds()?;
    fs::write(host.home().join("pulls.sh"), include_str!("kind_pulls.sh"))?;
    let line = "cd && PATH=$HOME/bin:$PATH bash pulls.sh";
    let output = run(&mut host.users_command("/bin/sh".as_ref(), ["-c", line])?)?;
    has(&output.succeeds()?, &["passed"])
}

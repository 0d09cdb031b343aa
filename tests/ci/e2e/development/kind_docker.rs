//! skiff under the name `docker`, and under the names of the programs in a node of kind.

use std::{fs, net::Ipv4Addr};

use anyhow::Result;
use skiff_tests::{Lan, Registry, User};

use super::{Named, kind::shell};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: the_docker_commands_around_kind_pass;
}

fn the_docker_commands_around_kind_pass(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _named = Named(&host);
    let registry = Registry::in_network(host.link().netns(), Ipv4Addr::LOCALHOST)?;
    host.skiff("kind link ~/bin").succeeds()?;
    fs::write(host.home().join("job.sh"), include_str!("kind_docker.sh"))?;
    let image_script = include_str!("../../../../examples/hello-image.sh");
    fs::write(host.home().join("image.sh"), image_script)?;
    let job = format!(
        "sh image.sh hello.tar && bash job.sh hello.tar {}",
        registry.reference("v1")
    );
    has(&shell(&host, &job)?.succeeds()?, &["passed"])?;
    same(host.processes(), Vec::new())
}

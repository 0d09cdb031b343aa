//! The patches, the node image and the ports in kind's configuration.

use std::fs;

use anyhow::Result;
use skiff_tests::{Lan, User, run};

use super::Named;
use crate::has;

skiff_tests::cases! {
    ordinary: the_patches_of_kind_become_settings;
}

fn the_patches_of_kind_become_settings(user: User) -> Result<()> {
    const COMMAND: &str = "cd && PATH=$HOME/bin:$PATH && bash patches.sh";
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _named = Named(&host);
    host.skiff("kind link ~/bin").succeeds()?;
    fs::write(host.home().join("patches.sh"), include_str!("kind_patches.sh"))?;
    let output = run(&mut host.users_command("/bin/sh".as_ref(), ["-c", COMMAND])?)?;
    has(&output.succeeds()?, &["passed"])
}

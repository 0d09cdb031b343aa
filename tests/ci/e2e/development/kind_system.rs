//! The system pods, the Corefile and the default StorageClass of a kind cluster.

use std::fs;

use anyhow::Result;
use skiff_tests::{Lan, User, run};

use super::Named;
use crate::has;

skiff_tests::cases! {
    ordinary: scripts_find_and_change_the_system_objects_of_kind;
}

fn scripts_find_and_change_the_system_objects_of_kind(user: User) -> Result<()> {
    const COMMAND: &str = "cd && PATH=$HOME/bin:$PATH && sh image.sh hello.tar && bash system.sh hello.tar";
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _named = Named(&host);
    host.skiff("kind link ~/bin").succeeds()?;
    fs::write(host.home().join("system.sh"), include_str!("kind_system.sh"))?;
    let image_script = include_str!("../../../../examples/hello-image.sh");
    fs::write(host.home().join("image.sh"), image_script)?;
    let output = run(&mut host.users_command("/bin/sh".as_ref(), ["-c", COMMAND])?)?;
    has(&output.succeeds()?, &["passed"])
}

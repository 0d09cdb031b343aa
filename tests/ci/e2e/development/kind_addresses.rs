//! The addresses and names of the network `kind`.

use std::fs;

use anyhow::Result;
use skiff_tests::{Lan, User, run};

use super::Named;
use crate::has;

skiff_tests::cases! {
    ordinary: published_addresses_answer_on_the_machine_and_in_the_pods_of_all_kind_clusters;
}

fn published_addresses_answer_on_the_machine_and_in_the_pods_of_all_kind_clusters(user: User) -> Result<()> {
    const COMMAND: &str =
        "cd && PATH=$HOME/bin:$PATH && sh image.sh hello.tar && bash addresses.sh hello.tar";
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _named = Named(&host);
    host.skiff("kind link ~/bin").succeeds()?;
    fs::write(
        host.home().join("addresses.sh"),
        include_str!("kind_addresses.sh"),
    )?;
    let image_script = include_str!("../../../../examples/hello-image.sh");
    fs::write(host.home().join("image.sh"), image_script)?;
    let output = run(&mut host.users_command("/bin/sh".as_ref(), ["-c", COMMAND])?)?;
    has(&output.succeeds()?, &["passed"])
}

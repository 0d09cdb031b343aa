//! The issuer and the signing key of ServiceAccount tokens.

use std::fs;

use anyhow::Result;
use skiff_tests::{Lan, User, run};

use super::Named;
use crate::has;

skiff_tests::cases! {
    ordinary: tokens_follow_the_patches_and_outlast_their_issuer;
}

fn tokens_follow_the_patches_and_outlast_their_issuer(user: User) -> Result<()> {
    const COMMAND: &str = "cd && PATH=$HOME/bin:$PATH && bash tokens.sh";
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _named = Named(&host);
    host.skiff("kind link ~/bin").succeeds()?;
    fs::write(host.home().join("tokens.sh"), include_str!("kind_tokens.sh"))?;
    let output = run(&mut host.users_command("/bin/sh".as_ref(), ["-c", COMMAND])?)?;
    has(&output.succeeds()?, &["passed"])
}

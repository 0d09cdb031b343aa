//! `skiff image login --lend` and `--withdraw`: whether this machine's pods may pull with the user's logins.

use anyhow::{Result, ensure};
use skiff_image::{ImageStore, LoginScope};
use skiff_support::remedy;

use super::target::open_store;
use crate::{choice::Choice, output::say, settings::NodeArgs};

pub fn lend(choice: &Choice, scope: &LoginScope) -> Result<()> {
    open(choice)?.lend_login(scope)?;
    say!(
        "every pod on this machine may pull from {scope} with your login; {} ends that",
        remedy!("image login --withdraw {scope}")
    );
    Ok(())
}

pub fn withdraw(choice: &Choice, scope: &LoginScope) -> Result<()> {
    let store = open(choice)?;
    let was_lent = store.withdraw_login(scope)?;
    let left = Vec::from_iter(store.lent_logins()?).join(", ");
    if !left.is_empty() {
        eprintln!("skiff: still lent: {left}");
    }
    ensure!(was_lent, "no login is lent for {scope}");
    say!("withdrew your login for {scope}; pods can still run the images that it has pulled");
    Ok(())
}

fn open(choice: &Choice) -> Result<ImageStore> {
    ensure!(
        !choice.is_api_only(),
        "a login is lent to this machine only, so the command takes no --kubeconfig"
    );
    open_store(&choice.paths, &NodeArgs::default())
}

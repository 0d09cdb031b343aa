//! The wrappers that the generated `#[test]` functions call.

use anyhow::Result;

use crate::{Cluster, UnmetNeed, User};

/// The result of a test function.
pub type Outcome = Result<()>;

/// Runs a test that starts its own cluster.
pub fn own(user: User, name: &str, test: impl FnOnce(User) -> Outcome) {
    finish(
        name,
        user.available().map_err(Into::into).and_then(|()| test(user)),
    );
}

/// Runs a test on the cluster that it shares with the other tests of the same user.
pub fn shared(user: User, name: &str, test: impl FnOnce(&Cluster) -> Outcome) {
    let started = user
        .available()
        .map_err(Into::into)
        .and_then(|()| Cluster::shared(user));
    let outcome = started.and_then(|cluster| {
        let outcome = test(&cluster);
        // Print the logs before the cluster removes them.
        if let Err(error) = &outcome
            && !error.is::<UnmetNeed>()
        {
            eprintln!("{name}: {error:#}\n{}", cluster.last_words());
        }
        outcome
    });
    finish(name, outcome);
}

/// Runs a test that needs no cluster.
pub fn plain(name: &str, test: impl FnOnce() -> Outcome) {
    finish(name, test());
}

fn finish(name: &str, outcome: Outcome) {
    let Err(error) = outcome else { return };
    match error.downcast_ref::<UnmetNeed>() {
        Some(unmet) => skiff_test_skip::unmet(unmet),
        None => panic!("{name}: {error:#}"),
    }
}

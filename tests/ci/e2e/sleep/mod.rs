//! Scale to zero, on two rootless nodes. Once a route is known to work, no client retries.

mod app;
mod example;
mod idle;
mod owners;
mod race;
mod site;
mod waking;

use std::{thread, time::Instant};

use anyhow::{Context as _, Result, ensure};
use skiff_tests::{User, need};

use self::site::Site;

skiff_tests::cases! {
    ordinary: services_sleep_and_wake;
}

type Scenario = fn(&Site) -> Result<()>;

macro_rules! named {
    ($($scenario:path,)*) => { &[$((stringify!($scenario), $scenario)),*] };
}

/// The scenarios that run together, because they mostly wait.
const TOGETHER: &[(&str, Scenario)] = named![
    waking::every_path_wakes,
    waking::a_woken_pod_returns_to_its_node_and_is_probed_rapidly,
    waking::denied_clients_wake_nothing,
    waking::a_failed_wake_ends_in_time_and_names_its_cause,
    idle::an_open_connection_prevents_sleep,
    idle::probes_and_monitors_do_not_count,
    owners::an_autoscaler_pauses_and_resumes,
    owners::a_custom_resource_is_scaled_instead_of_its_deployment,
    owners::helm_upgrades_a_sleeping_release,
    owners::server_side_apply_has_no_conflict_and_can_remove_the_annotation,
];
const ALONE: &[(&str, Scenario)] = named![
    waking::held_connections_are_bounded_in_number,
    idle::a_silent_node_prevents_sleep,
];

fn services_sleep_and_wake(user: User) -> Result<()> {
    need("helm")?;
    let site = &Site::start(user, 1)?;
    let run = |(name, scenario): &(&'static str, Scenario)| {
        let begun = Instant::now();
        let outcome = scenario(site).context(*name);
        println!("{name}: {:.1?}", begun.elapsed());
        outcome
    };
    let outcomes = [together(TOGETHER, run)].into_iter().chain(ALONE.iter().map(run));
    all_of(outcomes).inspect_err(|_| site.print_logs())
}

/// Runs `work` on a thread for each item, and reports all failures.
fn together<T: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        all_of(
            threads
                .into_iter()
                .map(|thread| thread.join().ok().context("a panic")?),
        )
    })
}

fn all_of(outcomes: impl Iterator<Item = Result<()>>) -> Result<()> {
    let mut failures: Vec<_> = outcomes
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .collect();
    let count = failures.len();
    failures.dedup();
    ensure!(count == 0, "{count} failed:\n{}", failures.join("\n\n"));
    Ok(())
}

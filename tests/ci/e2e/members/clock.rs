//! Skewed clocks, and clocks that pass the expiry of every certificate.

use std::time::Instant;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use skiff_tests::{Clock, Lan, Members, User, eventually};

use super::{failover::MAX_OUTAGE, writers::Writers};
use crate::has;

skiff_tests::cases! {
    root:
        certificates_are_renewed_before_they_end_without_a_restart;
    plain:
        a_clock_that_is_years_ahead_costs_the_others_nothing;
}

const TWO_YEARS: u32 = 730;
const CLOCK_SKEW_MESSAGE: &str = "synchronize the two clocks";

fn a_clock_that_is_years_ahead_costs_the_others_nothing() -> Result<()> {
    let members = Members::start_with_clocks(3)?;
    let leader = members.leader(0)?;
    let ahead = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let writers = Writers::start(&members, &[leader, other], "clock")?;
    writers.more(20)?;

    // A member that starts with this clock finds the others' certificates expired, and they find its own
    // not yet valid. All report that.
    members.kill(ahead);
    members.set_clock(ahead, TWO_YEARS)?;
    members.launch(ahead, "")?;
    for number in [ahead, leader] {
        eventually("a word on the clocks", || {
            has(&members.log_of(number), &[CLOCK_SKEW_MESSAGE])
        })?;
    }
    writers.more(20)?;
    // With the clock corrected, the member rejoins without a restart.
    members.set_clock(ahead, 0)?;
    members.serves(ahead)?;
    writers.more(20)?;

    // The leader's clock jumps while it leads. Its connections are established, and it may continue while
    // they last.
    members.set_clock(leader, TWO_YEARS)?;
    let begun = Instant::now();
    writers.more(20)?;
    members.kill(leader);
    members.launch(leader, "")?;
    eventually("another leader", || {
        ensure!(members.leader(other)? != leader);
        Ok(())
    })?;
    let gap = writers.gap(begun)?;
    skiff_test_skip::record_time("writes-after-clock-step", gap, MAX_OUTAGE);
    members.set_clock(leader, 0)?;
    members.serves(leader)?;
    let count = writers.finish(&[0, 1, 2])?;
    println!("{count} writes were acknowledged, and are there");
    Ok(())
}

fn certificates_are_renewed_before_they_end_without_a_restart(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    let clock = Clock::new(&server.home().join("clock"))?;
    server.live_by(&clock);
    node.live_by(&clock);
    server.serve("")?;
    node.join(&server, "")?;
    // The client uses the same clock: both it and the server need a certificate that is valid at that time.
    let answers = || has(&server.skiff("server list").succeeds()?, &["leader"]);
    let said = |what: &str| -> Result<usize> {
        let log = std::fs::read_to_string(node.home().join("agent.log"))?;
        Ok(log.matches(what).count())
    };
    let says = |what: &str, times: usize| {
        eventually(what, || {
            let now = said(what)?;
            ensure!(now == times, "{now} times\n{}", node.last_words());
            Ok(())
        })
    };
    says("node registered", 1)?;
    // A node's certificate is valid for 90 days and renewed in the last 30; a server's is valid for 14. Each
    // renewal of the node's needs the previous certificate, and a server that has renewed its own. The second
    // renewal is long after the original certificate has expired.
    for (renewals, days) in [(1, 65), (2, 130)] {
        clock.set(days)?;
        says("this node's certificate is renewed", renewals)
            .map_err(|error| error.context(format!("on day {days}")))?;
        eventually("an answer", answers)?;
    }
    // The renewed certificate also works after a restart.
    node.end("agent", Signal::TERM)?;
    node.start(
        [vec!["agent".to_owned()], node.node_options()]
            .concat()
            .as_slice(),
    )?;
    says("node registered", 2)?;
    answers()?;
    // The clock was wrong all along. After its correction, the node's certificate is not valid yet, and a
    // restart leaves no connection from before.
    node.end("agent", Signal::TERM)?;
    clock.set(0)?;
    eventually("an answer", answers)?;
    let kubeconfig = node.data_dir().join("node.kubeconfig");
    for path in ["/readyz", "/metrics", "/api/v1/nodes", "/skiff/v1/members"] {
        let words = format!(
            "--kubeconfig {} --server {} get --raw {path}",
            kubeconfig.display(),
            server.url()
        );
        has(
            &node.kubectl(words).fails(1)?,
            &["the certificate is not valid yet"],
        )?;
    }
    node.start([vec!["agent".to_owned()], node.node_options()].concat())?;
    says("this node's certificate is renewed", 3)?;
    says("node registered", 3)
}

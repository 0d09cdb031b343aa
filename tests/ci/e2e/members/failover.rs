//! Members that die or hang under load.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{Pod, PodCondition},
};
use kube::{
    Api,
    api::{ListParams, PostParams},
};
use rustix::process::Signal;
use skiff_tests::{Members, eventually, web_deployment};

use super::writers::Writers;

skiff_tests::cases! {
    plain:
        nothing_acknowledged_is_lost_when_the_leader_is_killed,
        controllers_and_scheduler_move_with_the_leader,
        a_hanging_leader_is_replaced_and_follows_when_it_wakes,
        a_leader_that_ends_hands_over;
}

/// The goal for a pause of writes. Elections take at most 1.4 s; the rest is for an unoptimized binary.
pub const MAX_OUTAGE: Duration = Duration::from_secs(10);

fn nothing_acknowledged_is_lost_when_the_leader_is_killed() -> Result<()> {
    let members = Members::start(3)?;
    let leader = members.leader(0)?;
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let writers = Writers::start(&members, &[0, 1, 2], "leader")?;
    writers.more(50)?;
    members.kill(leader);
    let killed = Instant::now();
    let gap = writers.gap(killed)?;
    skiff_test_skip::record_time("writes-after-leader-kill", gap, MAX_OUTAGE);
    ensure!(members.leader(others[0])? != leader);
    // The former leader returns during writes, and catches up.
    members.launch(leader, "")?;
    members.serves(leader)?;
    writers.more(50)?;
    // A follower dies and returns; clients of other members do not notice.
    let follower = others
        .iter()
        .copied()
        .find(|n| members.leader(*n).ok() != Some(*n));
    let follower = follower.unwrap_or(others[0]);
    members.kill(follower);
    writers.more(50)?;
    members.launch(follower, "")?;
    members.serves(follower)?;
    writers.finish(&[0, 1, 2])?;
    Ok(())
}

fn controllers_and_scheduler_move_with_the_leader() -> Result<()> {
    let members = Members::start(3)?;
    let leader = members.leader(0)?;
    let other = (leader + 1) % 3;
    // There is no node, so the scheduler shows its work by marking the pod unschedulable.
    let is_looked_at = |name: &str| {
        eventually("a deployment's pod, looked at by the scheduler", || {
            members.block_on(async {
                let client = members.connect(other).await?;
                let deployments: Api<Deployment> = Api::default_namespaced(client.clone());
                let wanted = serde_json::from_value(web_deployment(name, "web", 1))?;
                match deployments.create(&PostParams::default(), &wanted).await {
                    Err(kube::Error::Api(answer)) if answer.code == 409 => (),
                    created => drop(created?),
                }
                let pods: Api<Pod> = Api::default_namespaced(client);
                let selected = ListParams::default().labels(&format!("app={name}"));
                let pods = pods.list(&selected).await?.items;
                let conditions = pods
                    .iter()
                    .filter_map(|pod| pod.status.as_ref()?.conditions.as_ref());
                let reason = |condition: &PodCondition| condition.reason.as_deref() == Some("Unschedulable");
                ensure!(conditions.flatten().any(reason), "{pods:?}");
                Ok(())
            })
        })
    };
    is_looked_at("before")?;
    members.kill(leader);
    let killed = Instant::now();
    is_looked_at("after")?;
    let took = killed.elapsed();
    skiff_test_skip::record_time("controllers-after-leader-kill", took, MAX_OUTAGE);
    Ok(())
}

fn a_hanging_leader_is_replaced_and_follows_when_it_wakes() -> Result<()> {
    let members = Members::start(3)?;
    let leader = members.leader(0)?;
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let writers = Writers::start(&members, &[0, 1, 2], "hang")?;
    writers.more(20)?;
    members.signal(leader, Signal::STOP);
    let stopped = Instant::now();
    let gap = writers.gap(stopped)?;
    skiff_test_skip::record_time("writes-after-leader-hang", gap, MAX_OUTAGE);
    writers.more(20)?;
    members.signal(leader, Signal::CONT);
    // After waking up, the former leader serves no stale data, because reads consult the quorum.
    writers.finish(&[leader, others[0], others[1]])?;
    ensure!(members.leader(leader)? != leader);
    Ok(())
}

fn a_leader_that_ends_hands_over() -> Result<()> {
    let members = Members::start(3)?;
    let leader = members.leader(0)?;
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let writers = Writers::start(&members, &others, "end")?;
    writers.more(20)?;
    members.signal(leader, Signal::TERM);
    ensure!(members.ended(leader)?, "{}", members.log_of(leader));
    writers.more(20)?;
    let log = members.log_of(leader);
    ensure!(log.contains("transferring leadership"), "{log}");
    ensure!(!log.contains("no other member could take over"), "{log}");
    writers.finish(&others)?;
    Ok(())
}

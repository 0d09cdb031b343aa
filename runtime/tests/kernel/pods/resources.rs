//! Cgroups, and the supervisor's memory.

use std::fs;

use anyhow::{Context, ensure};
use serde_json::json;
use skiff_runtime::spawner::Spawner;

use super::{exec, start};
use crate::{
    Outcome, Test,
    world::{World, eventually},
};

pub const TESTS: &[Test] = &[
    ("pod_supervisor_is_small", small),
    ("pod_limits_hold_and_oom_is_told", limits),
    ("pod_cgroups_work_in_the_unified_hierarchy", unified),
];

/// Sums the private anonymous memory of all mappings. `Private_Dirty` alone counts the code of a program in a
/// tmpfs too.
fn private_kib(smaps: &str) -> u64 {
    let values = |name: &'static str| {
        smaps.lines().filter_map(move |line| {
            line.strip_prefix(name)?
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        })
    };
    values("Private_Dirty:")
        .zip(values("Anonymous:"))
        .map(|(dirty, anonymous)| dirty.min(anonymous))
        .sum()
}

fn small(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    pod.create(&world.shell("a", "exec sleep 1000"))?;
    pod.start("a")?;
    let smaps = || fs::read_to_string(format!("/proc/{}/smaps", pod.pid()));
    // Memory is released after an idle period. Code is shared with the agent and all other supervisors, so a
    // pod costs only its private memory.
    eventually("memory is given back", || {
        (1..400).contains(&private_kib(&smaps().ok()?)).then_some(())
    })
    .with_context(|| smaps().unwrap_or_default())?;
    // It still works.
    ensure!(pod.list()?.len() == 1);
    let open = fs::read_dir(format!("/proc/{}/fd", pod.pid()))?.count();
    ensure!(open < 20, "{open} descriptors");
    pod.stop()?;
    Ok(None)
}

fn limits(world: &World) -> Outcome {
    let available = skiff_runtime::cgroups_available();
    if !available.has("memory") || !available.has("pids") {
        let reason = available.reason.clone().unwrap_or_default();
        ensure!(reason.starts_with("limits cannot be enforced"), "{available:?}");
        return Ok(Some(reason));
    }
    let spawner = Spawner::start()?;
    let group = format!("test-{}/pod", std::process::id());
    let pod = spawner.create_pod(&skiff_runtime::supervisor::Sandbox {
        cgroup: Some(group.clone()),
        resources: Some(json!({"memory": {"limit": 64 << 20}, "pids": {"limit": 50}})),
        ..world.sandbox()
    })?;
    // Doubles a string until the limit ends it.
    let mut container = world.shell("a", "x=aaaaaaaaaaaaaaaa; while :; do x=$x$x; done");
    container.cgroup = Some(format!("{group}/a"));
    let mut linux = container.spec.linux().clone().context("linux")?;
    linux.set_resources(serde_json::from_value(json!({"memory": {"limit": 16 << 20}, "cpu": {"shares": 512, "quota": 50000, "period": 100000}, "pids": {"limit": 20}}))?);
    container.spec.set_linux(Some(linux));
    let (state, _) = world.run(&pod, &container)?;
    let exit = state.exit.context("an exit")?;
    ensure!(exit.oom_killed && exit.signal == Some(9), "{exit:?}");
    let mut forks = container.clone();
    forks.id = "b".into();
    forks.cgroup = Some(format!("{group}/b"));
    forks.rootfs = world.overlay("b");
    forks.log = Some(world.log("b"));
    let mut process = forks.spec.process().clone().context("a process")?;
    process.set_args(Some(["sh", "-c", "for i in $(seq 40); do sleep 100 & done; echo still here; cat /proc/self/cgroup; ls /sys/fs/cgroup"].map(str::to_owned).to_vec()));
    forks.spec.set_process(Some(process));
    let (state, log) = world.run(&pod, &forks)?;
    ensure!(log.contains("can't fork"), "{log} {state:?}");
    pod.update("b", &json!({"memory": {"limit": 32 << 20}}))?;
    pod.stop()?;
    Ok(None)
}

/// cgroup v2 where the host has it (on a hybrid host without controllers, which is enough for all but
/// limits).
fn unified(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some(
            "needs root to make a cgroup at the top of the unified hierarchy".into(),
        ));
    }
    if fs::exists("/sys/fs/cgroup/unified/cgroup.procs")? {
        // On a hybrid host, mount the unified hierarchy where it is on a v2 host.
        use nix::mount::{MsFlags, mount};
        crate::world::isolate_mounts()?;
        mount(
            Some("/sys/fs/cgroup/unified"),
            "/sys/fs/cgroup",
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
    } else if !fs::exists("/sys/fs/cgroup/cgroup.procs")? {
        return Ok(Some("this host has no cgroup v2".into()));
    }
    let available = skiff_runtime::cgroups_available();
    ensure!(available.version == skiff_runtime::Version::V2, "{available:?}");
    let spawner = Spawner::start()?;
    let group = format!("test-{}/pod", std::process::id());
    let sandbox = skiff_runtime::supervisor::Sandbox {
        cgroup: Some(group.clone()),
        ..world.sandbox()
    };
    let pod = spawner.create_pod(&sandbox)?;
    let mut container = world.shell(
        "a",
        "cat /proc/self/cgroup; ls -d /sys/fs/cgroup/*; exec sleep 1000",
    );
    container.cgroup = Some(format!("{group}/a"));
    let mut mounts = container.spec.mounts().clone().context("mounts")?;
    mounts.retain(|m| m.destination() != std::path::Path::new("/sys/fs/cgroup"));
    mounts.push(serde_json::from_value(
        json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup", "options": ["nosuid", "noexec", "nodev", "ro"]}),
    )?);
    container.spec.set_mounts(Some(mounts));
    pod.create(&container)?;
    let state = pod.start("a")?;
    let path = format!("/sys/fs/cgroup/skiff/{group}/a");
    let members = fs::read_to_string(format!("{path}/cgroup.procs"))?;
    ensure!(members.lines().any(|l| l == state.pid.to_string()), "{members}");
    let log = eventually("it has looked around", || {
        Some(world.logged("a")).filter(|l| l.contains("cgroup.procs"))
    })?;
    ensure!(log.contains("0::/\n") && !log.contains("/skiff"), "{log}");
    let (_, pid, _streams) = pod.exec(&exec(&["sleep", "1000"], false))?;
    let members = fs::read_to_string(format!("{path}/cgroup.procs"))?;
    ensure!(members.contains(&pid.to_string()), "{members}");
    pod.stop()?;
    ensure!(!fs::exists("/sys/fs/cgroup/skiff")?);
    Ok(None)
}

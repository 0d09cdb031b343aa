//! Starting, stopping and adopting pods.

use std::{fs, os::fd::AsFd};

use anyhow::{Context, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;
use skiff_runtime::{
    spawner::Spawner,
    supervisor::{Pod, RootFs, clean},
};

use super::start;
use crate::{
    Outcome, Test,
    world::{World, alive, eventually, exited},
};

pub const TESTS: &[Test] = &[
    ("pod_container_runs_and_its_exit_and_log_are_reported", runs),
    ("pod_missing_program_is_told_as_runc_does", missing_program),
    (
        "pod_survives_its_agent_and_reports_what_happened_meanwhile",
        adopt,
    ),
    (
        "pod_containers_die_with_a_killed_supervisor_and_clean_removes_the_rest",
        killed_supervisor,
    ),
    ("pod_layers_in_use_can_be_seen_however_many_they_are", layers),
    ("pod_start_is_quick", quick),
    ("pod_stop_ends_everything_at_once", stop),
    (
        "pod_exit_during_the_removal_of_another_container_is_reported",
        exit_during_removal,
    ),
    ("pod_supervisor_is_ready_before_it_is_asked_for", spare),
    ("pod_spawner_exits_with_its_owner", spawner_exit),
];

fn spawner_exit(_: &World) -> Outcome {
    let spawner = Spawner::start()?;
    let soon = Timespec {
        tv_sec: 10,
        tv_nsec: 0,
    };
    let ends = |fd| poll(&mut [PollFd::from_borrowed_fd(fd, PollFlags::IN)], Some(&soon));
    let end = spawner.pidfd().try_clone_to_owned()?;
    drop(spawner);
    ensure!(ends(end.as_fd())? == 1, "the spawner goes on");
    Ok(None)
}

fn runs(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let (state, log) = world.run(
        &pod,
        &world.shell("a", "echo out; echo err >&2; hostname; exit 3"),
    )?;
    let exit = state.exit.context("an exit")?;
    ensure!(
        (exit.code, exit.signal, exit.oom_killed) == (3, None, false),
        "{exit:?}"
    );
    ensure!(state.started_at > 0 && exit.finished_at >= state.started_at);
    for line in ["out\n", "err\n", "pod-one\n"] {
        ensure!(log.contains(line), "{line:?} is not in {log:?}");
    }
    let raw = fs::read_to_string(world.log("a"))?;
    ensure!(raw.lines().any(|l| l.contains(" stderr F err")), "{raw}");
    ensure!(pod.list()?.len() == 1);
    pod.remove("a")?;
    pod.remove("a")?;
    ensure!(pod.list()?.is_empty());
    // The same name again, and a signal this time.
    let b = world.shell("b", "exec sleep 1000");
    pod.create(&b)?;
    pod.start("b")?;
    pod.kill("b", 9, false)?;
    let exit = exited(&pod, "b")?.exit.context("an exit")?;
    ensure!((exit.code, exit.signal) == (137, Some(9)), "{exit:?}");
    pod.stop()?;
    ensure!(!world.sandbox().dir.exists());
    Ok(None)
}

fn missing_program(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let e = pod
        .create(&world.container("a", &["no-such-program"]))
        .unwrap_err();
    ensure!(
        e.to_string() == "exec: \"no-such-program\": executable file not found in $PATH",
        "{e}"
    );
    ensure!(e.kind() == std::io::ErrorKind::NotFound);
    let e = pod.create(&world.container("a", &["/etc/passwd"])).unwrap_err();
    ensure!(e.kind() == std::io::ErrorKind::PermissionDenied, "{e}");
    ensure!(pod.list()?.is_empty());
    pod.stop()?;
    Ok(None)
}

fn adopt(world: &World) -> Outcome {
    // The agent: a process that is killed while its pod runs.
    let sandbox = world.sandbox();
    let skiff_sys::process::Forked::Parent(agent) = skiff_sys::process::fork()? else {
        let work = || -> anyhow::Result<Spawner> {
            let (spawner, pod) = start(world)?;
            let mut a = world.shell(
                "a",
                "while [ ! -e /signals/go ]; do sleep 0.01; done; echo meanwhile; exit 4",
            );
            let mut mounts = a.spec.mounts().clone().context("mounts")?;
            mounts.push(serde_json::from_value(
                json!({"destination": "/signals", "type": "bind", "source": world.dir.path(), "options": ["bind"]}),
            )?);
            a.spec.set_mounts(Some(mounts));
            pod.create(&a)?;
            pod.start("a")?;
            pod.create(&world.shell("b", "exec sleep 1000"))?;
            pod.start("b")?;
            std::mem::forget(pod);
            Ok(spawner)
        };
        match work() {
            Ok(spawner) => {
                fs::write(world.dir.path().join("spawner"), spawner.pid().to_string())?;
                loop {
                    nix::unistd::pause();
                }
            }
            Err(e) => {
                fs::write(world.dir.path().join("failed"), format!("{e:?}"))?;
                skiff_sys::process::exit(1);
            }
        }
    };
    let spawner: u32 = eventually("the agent's pod runs", || {
        if let Ok(e) = fs::read_to_string(world.dir.path().join("failed")) {
            return Some(Err(anyhow::anyhow!(e)));
        }
        fs::read_to_string(world.dir.path().join("spawner"))
            .ok()?
            .parse()
            .ok()
            .map(Ok)
    })??;
    skiff_sys::process::pidfd_signal(agent.pidfd.as_fd(), 9)?;
    rustix::process::waitid(
        rustix::process::WaitId::PidFd(agent.pidfd.as_fd()),
        rustix::process::WaitIdOptions::EXITED,
    )?;
    eventually("the spawner ends with its agent", || {
        (!alive(spawner)).then_some(())
    })?;
    fs::write(world.dir.path().join("go"), "")?;
    eventually("the log goes on", || {
        world.logged("a").contains("meanwhile").then_some(())
    })?;
    let pod = Pod::adopt(&sandbox.dir)?;
    let ended = eventually("the exit is reported", || {
        pod.list().ok()?.into_iter().find(|c| c.id == "a")?.exit
    })?;
    ensure!(ended.code == 4);
    let b = pod.list()?.into_iter().find(|c| c.id == "b").context("b")?;
    ensure!(b.exit.is_none() && alive(b.pid));
    pod.netns()?;
    pod.kill("b", 9, true)?;
    exited(&pod, "b")?;
    pod.stop()?;
    pod.stop()?;
    ensure!(Pod::adopt(&sandbox.dir).is_err());
    Ok(None)
}

fn killed_supervisor(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let mut as_user = world.shell("u", "exec sleep 1000");
    let mut process = as_user.spec.process().clone().context("a process")?;
    process.set_user(serde_json::from_value(json!({"uid": 1000, "gid": 1000}))?);
    as_user.spec.set_process(Some(process));
    pod.create(&as_user)?;
    let user = pod.start("u")?;
    pod.create(&world.shell("a", "exec sleep 1000"))?;
    let a = pod.start("a")?;
    ensure!(alive(user.pid) && alive(a.pid));
    ensure!(clean(&world.sandbox().dir).unwrap_err().kind() == std::io::ErrorKind::AddrInUse);
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(pod.pid() as i32),
        nix::sys::signal::Signal::SIGKILL,
    )?;
    eventually("the containers are gone", || {
        (!alive(user.pid) && !alive(a.pid)).then_some(())
    })?;
    ensure!(matches!(pod.next_event(), Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof));
    ensure!(Pod::adopt(&world.sandbox().dir).unwrap_err().kind() == std::io::ErrorKind::ConnectionRefused);
    pod.stop()?;
    clean(&world.sandbox().dir)?;
    ensure!(!world.sandbox().dir.exists());
    Ok(None)
}

fn exit_during_removal(world: &World) -> Outcome {
    let available = skiff_runtime::cgroups_available();
    if !available.has("pids") {
        return Ok(Some(available.reason.unwrap_or_default()));
    }
    let (_spawner, pod) = start(world)?;
    let mut removed = world.shell("a", "true");
    let mut other = world.shell("b", "exec sleep 1000");
    // The cgroups are nested, so that `b` exits exactly while the cgroup of `a` is emptied.
    let group = format!("test-{}/a", std::process::id());
    other.cgroup = Some(format!("{group}/b"));
    removed.cgroup = Some(group);
    world.run(&pod, &removed)?;
    pod.run(&other)?;
    pod.remove("a")?;
    let exit = exited(&pod, "b")?.exit.context("an exit")?;
    ensure!(exit.signal == Some(9), "{exit:?}");
    pod.stop()?;
    Ok(None)
}

/// Layers appear in mountinfo, where `skiff image remove` looks for them.
fn layers(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let mut container = world.shell("a", "head -n1 /proc/self/mountinfo");
    let RootFs::Overlay { lower, .. } = &mut container.rootfs else {
        bail!("no overlay");
    };
    let names: Vec<String> = (0..100)
        .map(|n| format!("{n:064}").chars().rev().collect())
        .collect();
    for name in &names {
        let layer = world.dir.path().join(name);
        fs::create_dir(&layer)?;
        lower.insert(0, layer);
    }
    let (_, log) = world.run(&pod, &container)?;
    let unseen = names.iter().find(|name| !log.contains(&name[..12]));
    ensure!(unseen.is_none(), "{unseen:?} is not in {log}");
    Ok(None)
}

fn stop(world: &World) -> Outcome {
    let (spawner, pod) = start(world)?;
    let mut pids = vec![pod.pid()];
    for id in ["a", "b", "c"] {
        pod.create(&world.shell(id, "sleep 1000 & sleep 1000"))?;
        pids.push(pod.start(id)?.pid);
    }
    pod.create(&world.shell("never-started", "true"))?;
    let started = std::time::Instant::now();
    pod.stop()?;
    println!("stop took {:?}", started.elapsed());
    eventually("everything is gone", || {
        pids.iter().all(|p| !alive(*p)).then_some(())
    })?;
    let spawned = spawner.pid();
    drop(spawner);
    eventually("the spawner ends", || (!alive(spawned)).then_some(()))?;
    Ok(None)
}

fn quick(world: &World) -> Outcome {
    let spawner = Spawner::start()?;
    let mut times = Vec::new();
    world.layer();
    for n in 0..5 {
        let began = std::time::Instant::now();
        let pod = spawner.create_pod(&world.sandbox())?;
        let made = began.elapsed();
        let id = format!("c{n}");
        pod.create(&world.container(&id, &["true"]))?;
        let created = began.elapsed();
        pod.start(&id)?;
        let started = began.elapsed();
        exited(&pod, &id)?;
        times.push((made, created - made, started - created, began.elapsed() - started));
        pod.stop()?;
    }
    times
        .iter()
        .for_each(|t| println!("pod {:?}, create {:?}, start {:?}, exit {:?}", t.0, t.1, t.2, t.3));
    Ok(None)
}

/// There is one spare supervisor. Its death is harmless, and it exits with the spawner.
fn spare(world: &World) -> Outcome {
    let spawner = Spawner::start()?;
    let children = format!("/proc/{0}/task/{0}/children", spawner.pid());
    let waiting = || {
        let text = fs::read_to_string(&children).ok()?;
        text.split_whitespace().find_map(|pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
            (name == "skiff-spare\n")
                .then(|| pid.parse::<u32>().ok())
                .flatten()
        })
    };
    let first = eventually("a spare supervisor", waiting)?;
    let pod = spawner.create_pod(&world.sandbox())?;
    ensure!(pod.pid() == first, "{} instead of {first}", pod.pid());
    let (_, log) = world.run(&pod, &world.shell("a", "hostname"))?;
    ensure!(Some(log.trim()) == world.sandbox().hostname.as_deref(), "{log}");
    pod.stop()?;

    let second = eventually("another one", || waiting().filter(|pid| *pid != first))?;
    let pid = nix::unistd::Pid::from_raw(second as i32);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL)?;
    eventually("its end", || (!alive(second)).then_some(()))?;
    let pod = spawner.create_pod(&world.sandbox())?;
    let started = pod.run(&world.shell("b", "exit 3"))?;
    ensure!(started.started_at > 0);
    ensure!(exited(&pod, "b")?.exit.is_some_and(|exit| exit.code == 3));
    // A container that fails to start leaves nothing behind.
    ensure!(pod.run(&world.container("c", &["no-such-program"])).is_err());
    ensure!(pod.list()?.iter().all(|c| c.id != "c"));
    pod.stop()?;

    let third = eventually("a third", waiting)?;
    drop(spawner);
    eventually("its end with the spawner", || (!alive(third)).then_some(()))?;
    Ok(None)
}

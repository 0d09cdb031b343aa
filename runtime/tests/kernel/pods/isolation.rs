//! Namespaces, users and confinement.

use std::{fs, io::Read};

use anyhow::{Context, ensure};
use serde_json::json;
use skiff_runtime::spawner::Spawner;

use super::{exec, start};
use crate::{
    Outcome, Test,
    crashes::marked,
    world::{World, eventually},
};

pub const TESTS: &[Test] = &[
    ("pod_containers_share_a_pid_namespace_when_asked", shared_pid),
    ("pod_containers_see_host_processes_when_asked", host_pid),
    (
        "pod_container_without_a_pid_namespace_leaves_no_process",
        leftovers,
    ),
    ("pod_container_is_confined", confined),
    ("pod_container_runs_as_the_user_asked_for", user),
    ("pod_users_can_be_others_on_the_host", users),
    ("pod_mounts_cannot_leave_the_root", escape),
    ("pod_degrades_where_the_host_allows_less_and_says_so", degrades),
];

fn shared_pid(world: &World) -> Outcome {
    let spawner = Spawner::start()?;
    let pod = spawner.create_pod(&skiff_runtime::supervisor::Sandbox {
        shared_pid: true,
        ..world.sandbox()
    })?;
    pod.create(&world.shell("a", "exec sleep 1001"))?;
    pod.start("a")?;
    let (_, log) = world.run(
        &pod,
        &world.shell("b", "cat /proc/1/comm; cat /proc/*/cmdline | tr '\\0' ' '"),
    )?;
    ensure!(log.contains("pause") && log.contains("sleep 1001"), "{log}");
    // A process that may trace others finds no capabilities and nothing of the host's in the first process.
    let script = "ls /proc/1/root/ /proc/1/cwd/; grep CapPrm /proc/1/status
        for file in /proc/1/fd/*; do echo open: $(readlink $file); done";
    let mut tracer = world.shell("c", script);
    let process = tracer.spec.process_mut().as_mut().context("a process")?;
    let sets = ["bounding", "permitted", "effective"].map(|set| (set, ["CAP_SYS_PTRACE"]));
    process.set_capabilities(serde_json::from_value(json!(std::collections::HashMap::from(
        sets
    )))?);
    let (_, log) = world.run(&pod, &tracer)?;
    ensure!(
        !log.contains("etc")
            && log.contains("CapPrm:\t0000000000000000")
            && log
                .lines()
                .filter_map(|l| l.strip_prefix("open:"))
                .all(|file| file.trim().is_empty()),
        "{log}"
    );
    let mut c = exec(&["sh", "-c", "echo $$"], false);
    c.container = "a".into();
    let (_, _, streams) = pod.exec(&c)?;
    let mut out = String::new();
    fs::File::from(streams.stdout.context("stdout")?).read_to_string(&mut out)?;
    ensure!(out.trim().parse::<u32>()? < 100, "{out}");
    pod.stop()?;
    Ok(None)
}

fn host_pid(world: &World) -> Outcome {
    let spawner = Spawner::start()?;
    let pod = spawner.create_pod(&skiff_runtime::supervisor::Sandbox {
        host_pid: true,
        ..world.sandbox()
    })?;
    let script = format!(
        "test -d /proc/{} && echo seen; readlink /proc/self/ns/pid",
        pod.pid()
    );
    let (_, log) = world.run(&pod, &world.shell("a", &script))?;
    let own = fs::read_link("/proc/self/ns/pid")?;
    ensure!(
        log.contains("seen") && log.contains(&own.to_string_lossy().into_owned()),
        "{log}"
    );
    pod.stop()?;
    Ok(None)
}

fn leftovers(world: &World) -> Outcome {
    let spawner = Spawner::start()?;
    for (name, shared_pid) in [("shared", true), ("host", false)] {
        let sandbox = world.sandbox();
        let pod = spawner.create_pod(&skiff_runtime::supervisor::Sandbox {
            dir: sandbox.dir.with_file_name(name),
            shared_pid,
            host_pid: !shared_pid,
            ..sandbox
        })?;
        let [ends, stays] = ["ends", "stays"].map(|role| format!("{name}-{role}"));
        for (id, seconds) in [(&ends, 1004), (&stays, 1005)] {
            let script = format!("(busybox setsid sleep {seconds} &); exec sleep 1000");
            pod.run(&world.shell(id, &script))?;
        }
        let daemons = || ["sleep\x001004", "sleep\x001005"].map(|command| marked(world, command).len());
        let expect = |what, counts| eventually(what, || (daemons() == counts).then_some(()));
        expect("both daemons", [1, 1])?;
        pod.kill(&ends, 9, false)?;
        expect("only the other container's daemon", [0, 1])?;
        pod.stop()?;
        expect("no daemon", [0, 0])?;
    }
    Ok(None)
}

fn confined(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let script = r#"
        echo pid $$
        for n in mnt pid net ipc uts cgroup; do echo $n $(readlink /proc/self/ns/$n); done
        grep -E 'NoNewPrivs|Seccomp:|CapBnd|CapEff' /proc/self/status
        for d in null zero full random urandom tty ptmx fd stdin stdout stderr shm pts; do [ -e /dev/$d ] || echo no $d; done
        echo ok >/dev/null && echo null works
        head -c 4 /dev/urandom | wc -c
        echo x 2>/dev/null >/proc/sys/kernel/domainname || echo sys is read-only
        cat /proc/kcore 2>/dev/null | wc -c
        ls /proc/acpi 2>/dev/null | wc -l
        touch /x && echo root is writable
        unshare -m true 2>/dev/null || echo unshare is refused
        mount -t tmpfs x /tmp 2>/dev/null || echo mount is refused
        ip link show lo | grep -q UP && echo lo is up
        ulimit -n
        grep -c . /proc/self/mountinfo
        ls /sys/class/net
    "#;
    let (state, log) = world.run(&pod, &world.shell("a", script))?;
    for line in [
        "pid 1\n",
        "NoNewPrivs:\t1",
        "Seccomp:\t2",
        "CapBnd:\t00000000000004e1",
        "null works",
        "\n4\n",
        "sys is read-only",
        "root is writable",
        "unshare is refused",
        "mount is refused",
        "lo is up",
        "\n1024\n",
        "\nlo\n",
    ] {
        ensure!(
            log.contains(line),
            "{line:?} is missing in:\n{log}\n{:?}",
            state.notes
        );
    }
    ensure!(!log.contains("\nno "), "{log}");
    // A shell would ignore some signals itself.
    let status = world.container("b", &["/bin/grep", "^Sig[BI]", "/proc/self/status"]);
    let (_, signals) = world.run(&pod, &status)?;
    ensure!(signals.matches(":\t0000000000000000").count() == 2, "{signals}");
    for ns in ["mnt", "pid", "net", "ipc", "uts"] {
        let own = fs::read_link(format!("/proc/self/ns/{ns}"))?;
        ensure!(
            !log.contains(&format!("{ns} {}\n", own.display())),
            "the {ns} namespace is ours:\n{log}"
        );
    }
    pod.stop()?;
    Ok(None)
}

fn user(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let mut container = world.shell(
        "a",
        "id; pwd; echo home $HOME; umask; grep CapEff /proc/self/status; touch f && ls -n f; echo named >/dev/stderr",
    );
    let mut process = container.spec.process().clone().context("a process")?;
    process.set_user(serde_json::from_value(
        json!({"uid": 1000, "gid": 1000, "additionalGids": [5, 2000], "umask": 0o027}),
    )?);
    process.set_cwd("/work/dir".into());
    container.spec.set_process(Some(process));
    let (_, log) = world.run(&pod, &container)?;
    for text in [
        "uid=1000(user) gid=1000(user) groups=5,2000",
        "/work/dir\n",
        "home /home/user",
        "0027",
        "CapEff:\t0000000000000000",
        "named\n",
    ] {
        ensure!(log.contains(text), "{text:?} is missing in:\n{log}");
    }
    pod.stop()?;
    Ok(None)
}

fn users(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("an ordinary user's pods have its users".into()));
    }
    const FIRST: u32 = 0x7000_0000;
    let spawner = Spawner::start()?;
    let source = world.dir.path().join("source");
    fs::create_dir(&source)?;
    for (id, shared_pid) in [("a", false), ("b", true)] {
        let sandbox = skiff_runtime::supervisor::Sandbox {
            users: Some(FIRST),
            shared_pid,
            sysctls: vec![("kernel.shm_rmid_forced".into(), "1".into())],
            ..world.sandbox()
        };
        let pod = spawner.create_pod(&sandbox).context("create a pod")?;
        ensure!(skiff_runtime::supervisor::users(&sandbox.dir)? == Some(FIRST));
        let script = format!(
            "cat /proc/self/uid_map /proc/self/gid_map /proc/sys/kernel/shm_rmid_forced
            stat -c 'owner %u %g' / /bin/busybox /mnt /dev/null
            touch /mnt/{id} /file && chown 1000:1000 /mnt/{id} /bin/busybox
            stat -c 'changed %u' /mnt/{id} /bin/busybox
            ip link set lo mtu 1400 && ip link show lo && hostname && ls /sys/class/net
            echo first $(grep Uid: /proc/1/status | cut -f2)
            echo named >/dev/stderr
            exec sleep 1000"
        );
        let mut container = world.shell(id, &script);
        let process = container.spec.process_mut().as_mut().context("a process")?;
        let sets = ["bounding", "permitted", "effective"].map(|set| (set, ["CAP_NET_ADMIN", "CAP_CHOWN"]));
        process.set_capabilities(serde_json::from_value(json!(std::collections::HashMap::from(
            sets
        )))?);
        let mounts = container.spec.mounts_mut().as_mut().context("mounts")?;
        mounts.push(serde_json::from_value(
            json!({"destination": "/mnt", "type": "bind", "source": source, "options": ["rbind"]}),
        )?);
        let state = pod.run(&container)?;
        let log = eventually("the last line", || {
            Some(world.logged(id)).filter(|log| log.contains("named"))
        });
        let log = log.with_context(|| world.logged(id))?;
        let lines: Vec<String> = log
            .lines()
            .map(|l| l.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let map = format!("0 {FIRST} 65536");
        ensure!(lines[..3] == [map.as_str(), map.as_str(), "1"], "{log}");
        let owners = [
            "owner 0 0",
            "owner 0 0",
            "owner 0 0",
            "owner 65534 65534",
            "changed 1000",
            "changed 1000",
        ];
        ensure!(lines[3..9] == owners, "{log}");
        ensure!(
            log.contains("mtu 1400") && log.contains("pod-one\nlo\nfirst 0\nnamed"),
            "{log} {:?}",
            state.notes
        );
        // On the host, files have the same owners as inside, but processes do not.
        let written = fs::metadata(source.join(id))?;
        ensure!(std::os::unix::fs::MetadataExt::uid(&written) == 1000);
        let status = fs::read_to_string(format!("/proc/{}/status", state.pid))?;
        ensure!(status.contains(&format!("\nUid:\t{FIRST}\t")), "{status}");
        let mut later = exec(
            &[
                "sh",
                "-c",
                "cat /proc/self/uid_map; id -u; echo named >/dev/stdout",
            ],
            false,
        );
        later.container = id.into();
        let (_, _, streams) = pod.exec(&later)?;
        let mut out = String::new();
        fs::File::from(streams.stdout.context("stdout")?).read_to_string(&mut out)?;
        ensure!(
            out.contains(&FIRST.to_string()) && out.ends_with("\n0\nnamed\n"),
            "{out}"
        );
        // The container fails rather than run with the wrong owners.
        let mut refused = world.shell("unmapped", "true");
        let mounts = refused.spec.mounts_mut().as_mut().context("mounts")?;
        mounts.push(serde_json::from_value(
            json!({"destination": "/mnt", "type": "bind", "source": "/proc/sys", "options": ["rbind"]}),
        )?);
        let error = pod.run(&refused).unwrap_err().to_string();
        ensure!(
            error.contains("map the ids of \"/proc/sys\", which its file system has to support"),
            "{error}"
        );
        pod.stop()?;
        ensure!(skiff_runtime::supervisor::users(&sandbox.dir)?.is_none());
    }
    Ok(None)
}

fn escape(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let outside = world.dir.path().join("outside");
    fs::create_dir(&outside)?;
    let mut container = world.shell("a", "cat /evil/data/f; cat /abs/f");
    let upper = world.dir.path().join("overlay/a/upper");
    std::os::unix::fs::symlink("../../../../../../../../../../../../", upper.join("evil"))?;
    std::os::unix::fs::symlink(&outside, upper.join("abs"))?;
    fs::create_dir_all(upper.join(outside.strip_prefix("/")?))?;
    let source = world.dir.path().join("source");
    fs::create_dir(&source)?;
    fs::write(source.join("f"), "inside\n")?;
    let mut mounts = container.spec.mounts().clone().context("mounts")?;
    for destination in ["/evil/data", "/abs"] {
        mounts.push(serde_json::from_value(
            json!({"destination": destination, "type": "bind", "source": source, "options": ["rbind", "ro"]}),
        )?);
    }
    container.spec.set_mounts(Some(mounts));
    let (_, log) = world.run(&pod, &container)?;
    ensure!(log == "inside\ninside\n", "{log}");
    ensure!(fs::read_dir(&outside)?.count() == 0);
    ensure!(!fs::exists("/data")?);
    pod.stop()?;
    Ok(None)
}

fn degrades(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let mut container = world.shell("a", "ulimit -n; cat /proc/self/oom_score_adj");
    let mut process = serde_json::to_value(container.spec.process())?;
    process["oomScoreAdj"] = (-999).into();
    process["rlimits"] = json!([{"type": "RLIMIT_NOFILE", "soft": 1 << 20, "hard": 1 << 20}]);
    if !skiff_runtime::apparmor::is_enabled() {
        process["apparmorProfile"] = "some-profile".into();
    }
    container.spec.set_process(serde_json::from_value(process)?);
    let (state, log) = world.run(&pod, &container)?;
    ensure!(state.exit.as_ref().is_some_and(|e| e.code == 0), "{state:?}");
    // Settings that the host allows are applied; the others are reported.
    if !log.ends_with("-999\n") {
        ensure!(
            state.notes.iter().any(|n| n.contains("oom_score_adj")),
            "{log} {:?}",
            state.notes
        );
    }
    if !log.starts_with("1048576\n") {
        ensure!(
            state.notes.iter().any(|n| n.contains("RLIMIT_NOFILE")),
            "{log} {:?}",
            state.notes
        );
    }
    pod.stop()?;
    Ok(None)
}

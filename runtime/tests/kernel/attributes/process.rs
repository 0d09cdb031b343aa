//! Attributes of the first process and of later ones.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Context, ensure};
use serde_json::json;

use super::{refused, run};
use crate::{
    Outcome, Test,
    oci::{bundle, detached, ok, output},
    world::World,
};

pub const TESTS: &[Test] = &[
    ("oci_process_attributes_are_set", attributes),
    ("oci_set_user_id_programs_have_their_rights", set_user_id),
    ("oci_scheduling_is_set", scheduling),
    ("oci_later_processes_have_what_the_first_has", later_processes),
    ("oci_session_keyring_is_the_containers_own", keyring),
];

/// Returns an execution domain, and the output of `uname -m` in it. Some arm64 processors have no 32-bit
/// mode.
fn personality() -> (&'static str, &'static str) {
    if cfg!(target_arch = "x86_64") {
        return ("LINUX32", "i686");
    }
    match ok(std::process::Command::new("/bin/busybox").args(["linux32", "true"])) {
        Ok(_) => ("LINUX32", "armv8l"),
        Err(_) => ("LINUX", "aarch64"),
    }
}

fn attributes(world: &World) -> Outcome {
    let (domain, machine) = personality();
    let script = "umask; ulimit -n; cat /proc/self/oom_score_adj; uname -m; id -G; cat /proc/sys/kernel/domainname; \
                  grep -E '^(CapAmb|NoNewPrivs)' /proc/self/status; pwd";
    let rootless = world.rootless;
    let out = run(world, script, |v| {
        let process = &mut v["process"];
        process["user"]["umask"] = 0o27.into();
        if !rootless {
            process["user"]["additionalGids"] = json!([7, 8]);
        }
        process["rlimits"] = json!([{"type": "RLIMIT_NOFILE", "soft": 77, "hard": 78}]);
        process["oomScoreAdj"] = 500.into();
        process["noNewPrivileges"] = true.into();
        process["cwd"] = "/tmp".into();
        let kill = json!(["CAP_KILL"]);
        process["capabilities"] = json!({"bounding": kill, "effective": kill, "permitted": kill,
            "inheritable": kill, "ambient": kill});
        v["domainname"] = "example.org".into();
        v["linux"]["personality"] = json!({"domain": domain});
    })?;
    let lines: Vec<_> = out.lines().collect();
    ensure!(lines[..4] == ["0027", "77", "500", machine], "{out}");
    ensure!(rootless || lines[4] == "0 7 8", "{out}");
    ensure!(lines[5] == "example.org", "{out}");
    ensure!(out.contains("CapAmb:\t0000000000000020"), "{out}");
    ensure!(
        out.contains("NoNewPrivs:\t1") && lines.last() == Some(&"/tmp"),
        "{out}"
    );
    Ok(None)
}

fn scheduling(world: &World) -> Outcome {
    // Field 41 of proc_pid_stat(5) is the policy (3: SCHED_BATCH), field 19 the nice value.
    let script = "set -- $(cut -d' ' -f19,41 /proc/self/stat); echo $1 $2; ionice";
    let out = run(world, script, |v| {
        v["process"]["scheduler"] = json!({"policy": "SCHED_BATCH", "nice": 5});
        v["process"]["ioPriority"] = json!({"class": "IOPRIO_CLASS_IDLE", "priority": 0});
    })?;
    ensure!(out.starts_with("5 3\n") && out.contains("idle"), "{out}");
    let text = refused(world, |v| {
        v["process"]["scheduler"] = json!({"policy": "SCHED_OTHER", "nice": 40});
    })?;
    ensure!(text.contains("nice"), "{text}");
    // A kernel without NUMA refuses every policy.
    let done = run(world, "cat /proc/self/numa_maps", |v| {
        v["linux"]["memoryPolicy"] = json!({"mode": "MPOL_BIND", "nodes": "0"});
    });
    match done {
        Ok(out) => ensure!(out.contains("bind:0"), "{out}"),
        Err(e) => ensure!(format!("{e}").contains("memory policy"), "{e}"),
    }
    Ok(None)
}

fn later_processes(world: &World) -> Outcome {
    let (domain, machine) = personality();
    let path = bundle(world, &["sleep", "1000"], |v| {
        v["linux"]["personality"] = json!({"domain": domain});
        // The filter forbids setting it later. Calls that the runtime needs before the exec need not be
        // allowed, and loading the filter leaves the program no capability.
        v["process"]["noNewPrivileges"] = false.into();
        let names = [
            "personality",
            "sendmsg",
            "recvmsg",
            "accept",
            "accept4",
            "setresuid",
            "setgroups",
            "capset",
        ];
        v["linux"]["seccomp"] = json!({"defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{"names": names, "action": "SCMP_ACT_ERRNO"}]});
        let env = v["process"]["env"].as_array_mut().expect("an environment");
        env.extend(["A=1".into(), "HOME=".into(), "A=2".into()]);
    })?;
    detached(&mut world.oci(&["create", "--bundle", &path, "a"]))?;
    detached(&mut world.oci(&["start", "a"]))?;
    let out = ok(&mut world.oci(&["exec", "a", "sh", "-c", "uname -m; echo $A $HOME"]))?;
    ensure!(out == format!("{machine}\n2 /root\n"), "{out}");
    let out = ok(&mut world.oci(&[
        "exec",
        "a",
        "grep",
        "-h",
        "^CapPrm",
        "/proc/1/status",
        "/proc/self/status",
    ]))?;
    ensure!(out == "CapPrm:\t0000000020000420\n".repeat(2), "{out}");
    // A caller that is pinned to one CPU does not pin the container.
    let all = fs::read_to_string("/proc/self/status")?;
    let all = all
        .lines()
        .find(|line| line.starts_with("Cpus_allowed_list"))
        .context("a list of processors")?;
    let mut confined = nix::sched::CpuSet::new();
    confined.set(0)?;
    let own = nix::sched::sched_getaffinity(nix::unistd::Pid::from_raw(0))?;
    nix::sched::sched_setaffinity(nix::unistd::Pid::from_raw(0), &confined)?;
    let out = ok(&mut world.oci(&["exec", "a", "grep", "Cpus_allowed_list", "/proc/self/status"]));
    nix::sched::sched_setaffinity(nix::unistd::Pid::from_raw(0), &own)?;
    ensure!(out?.trim() == all);
    detached(&mut world.oci(&["delete", "--force", "a"]))?;
    // The runtime's capability for loading a filter is not inherited.
    let out = run(world, "grep ^CapAmb /proc/self/status", |v| {
        v["process"]["noNewPrivileges"] = false.into();
        for set in ["bounding", "inheritable", "ambient"] {
            v["process"]["capabilities"][set] = json!(["CAP_SYS_ADMIN"]);
        }
        v["linux"]["seccomp"] = json!({"defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{"names": ["personality"], "action": "SCMP_ACT_ERRNO"}]});
    })?;
    ensure!(out == "CapAmb:\t0000000000000000\n", "{out}");
    Ok(None)
}

/// A foreground `run` first stops and inspects the process, which could make the kernel drop its set-user-ID
/// privileges.
fn set_user_id(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("a user namespace may have no second user".into()));
    }
    let directory = world.dir.path().join("set-user-id");
    fs::create_dir(&directory)?;
    fs::copy("/bin/busybox", directory.join("busybox"))?;
    fs::set_permissions(directory.join("busybox"), fs::Permissions::from_mode(0o4755))?;
    let path = bundle(world, &["/tmp/busybox", "su", "nobody-knows"], |v| {
        v["process"]["user"] = json!({"uid": 1000, "gid": 1000});
        v["process"]["noNewPrivileges"] = false.into();
        let mounts = v["mounts"].as_array_mut().expect("a list");
        // Debian 13 mounts /tmp with nosuid.
        mounts.push(
            json!({"destination": "/tmp", "type": "bind", "source": directory, "options": ["bind", "suid"]}),
        );
    })?;
    let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
    let text = String::from_utf8_lossy(&done.stderr);
    // Without them: "must be suid to work properly".
    ensure!(text.contains("unknown user"), "{done:?}");
    Ok(None)
}

fn keyring(world: &World) -> Outcome {
    if !fs::exists("/proc/keys")? {
        return Ok(Some("no keyrings in this kernel".into()));
    }
    let path = bundle(world, &["cat", "/proc/keys"], |v| {
        v["linux"]["maskedPaths"] = json!([]);
    })?;
    // Keys of other root processes are visible too.
    let [with, without] = ["with", "without"].map(|word| format!("{word}-{}", std::process::id()));
    let out = ok(&mut world.oci(&["run", "--bundle", &path, &with]))?;
    ensure!(out.contains(&format!("_ses.{with}")), "{out}");
    let out = ok(&mut world.oci(&["run", "--no-new-keyring", "--bundle", &path, &without]))?;
    ensure!(!out.contains(&format!("_ses.{without}")), "{out}");
    Ok(None)
}

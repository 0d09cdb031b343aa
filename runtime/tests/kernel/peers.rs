//! `skiff oci`: behaviour that other runtimes' test suites require beyond the letter of the specification.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::{
    Outcome, Test,
    oci::{bundle, detached, ok, output, state},
    world::{World, eventually, isolate_mounts, take_terminal},
};

pub const TESTS: &[Test] = &[
    ("oci_process_without_capabilities_has_none", without_capabilities),
    ("oci_ambient_capabilities_need_the_inheritable", ambient),
    (
        "oci_capabilities_that_contradict_each_other_are_refused",
        contradictory,
    ),
    ("oci_user_namespace_with_all_ids_is_not_the_host", all_users),
    ("oci_created_container_ends_when_it_is_told", end_created),
    (
        "oci_exec_process_file_is_completed_and_changed_by_options",
        process_file,
    ),
    ("oci_read_only_dev_takes_a_terminal", read_only_dev),
    (
        "oci_foreign_network_namespace_beside_a_joined_user_namespace",
        foreign_network,
    ),
    ("oci_hooks_inside_have_the_process_environment", hook_env),
    ("oci_delete_right_after_kill", delete_after_kill),
    ("oci_debug_tells_the_steps", debug),
    ("oci_program_that_cannot_be_executed_is_one_line", unexecuted),
    (
        "oci_bind_mounts_have_the_attributes_named_and_no_others",
        attributes,
    ),
    ("oci_mounts_of_the_root_itself_follow_the_order", order),
    ("oci_ptmx_is_never_that_of_the_host", ptmx),
    ("oci_groups_of_the_caller_are_kept_when_asked", keep_groups),
    ("oci_terminal_of_exec_belongs_to_its_user", exec_terminal),
];

/// Adds a user namespace to a rootful configuration. The bundle's path stays accessible only to root.
pub fn with_users(world: &World, v: &mut Value) -> anyhow::Result<()> {
    if !world.rootless {
        let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
        namespaces.push(json!({"type": "user"}));
        v["linux"]["uidMappings"] = json!([{"containerID": 0, "hostID": 100_000, "size": 65536}]);
        v["linux"]["gidMappings"] = v["linux"]["uidMappings"].clone();
    }
    Ok(())
}

fn run(world: &World, script: &str, edit: impl FnOnce(&mut Value)) -> anyhow::Result<String> {
    let path = bundle(world, &["sh", "-c", script], edit)?;
    ok(&mut world.oci(&["run", "--bundle", &path, "a"]))
}

fn without_capabilities(world: &World) -> Outcome {
    let none = |out: &str| out.lines().all(|line| line.ends_with("\t0000000000000000"));
    let path = bundle(world, &["sleep", "1000"], |v| {
        v["process"]
            .as_object_mut()
            .expect("a process")
            .remove("capabilities");
    })?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    for process in ["1", "self"] {
        let file = format!("/proc/{process}/status");
        let out = ok(&mut world.oci(&["exec", "a", "grep", "^Cap", &file]))?;
        ensure!(out.lines().count() == 5 && none(&out), "{process}: {out}");
    }
    let cap = [
        "exec",
        "--cap",
        "CAP_KILL",
        "a",
        "grep",
        "-E",
        "^Cap(Prm|Eff|Bnd)",
        "/proc/self/status",
    ];
    let out = ok(&mut world.oci(&cap))?;
    ensure!(
        out.lines().all(|line| line.ends_with("\t0000000000000020")),
        "{out}"
    );
    detached(&mut world.oci(&["delete", "-f", "a"]))?;
    Ok(None)
}

fn ambient(world: &World) -> Outcome {
    let path = bundle(world, &["grep", "^CapAmb", "/proc/self/status"], |v| {
        let sets = &mut v["process"]["capabilities"];
        for set in ["bounding", "permitted", "effective"] {
            sets[set] = json!(["CAP_KILL", "CAP_CHOWN"]);
        }
        sets["inheritable"] = json!(["CAP_KILL"]);
        sets["ambient"] = json!(["CAP_KILL", "CAP_CHOWN"]);
    })?;
    let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
    let out = String::from_utf8_lossy(&done.stdout);
    let told = String::from_utf8_lossy(&done.stderr);
    ensure!(out == "CapAmb:\t0000000000000020\n", "{out}{told}");
    ensure!(
        told.contains("can't raise ambient capability CAP_CHOWN: "),
        "{told}"
    );
    Ok(None)
}

fn contradictory(world: &World) -> Outcome {
    let done = run(world, "true", |v| {
        let sets = &mut v["process"]["capabilities"];
        sets["permitted"] = json!(["CAP_KILL"]);
        sets["effective"] = json!(["CAP_KILL", "CAP_CHOWN"]);
    });
    let text = done.err().context("it runs")?.to_string();
    ensure!(
        text.contains("unable to apply caps: operation not permitted"),
        "{text}"
    );
    Ok(None)
}

/// The host's root is mapped, but operations that need the initial user namespace still fail.
fn all_users(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("an ordinary user has not all ids".into()));
    }
    run(world, "grep -q cgroup /proc/mounts", |v| {
        let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
        namespaces.push(json!({"type": "user"}));
        v["linux"]["uidMappings"] = json!([{"containerID": 0, "hostID": 0, "size": u32::MAX}]);
        v["linux"]["gidMappings"] = v["linux"]["uidMappings"].clone();
    })?;
    Ok(None)
}

/// The first process of a PID namespace gets no signal that it has no handler for.
fn end_created(world: &World) -> Outcome {
    let path = bundle(world, &["sleep", "1000"], |_| ())?;
    for signal in ["TERM", "INT"] {
        detached(&mut world.oci(&["create", "--bundle", &path, "a"]))?;
        detached(&mut world.oci(&["kill", "a", signal]))?;
        eventually("it ends", || {
            (state(world, "a").ok()?["status"] == "stopped").then_some(())
        })?;
        detached(&mut world.oci(&["delete", "a"]))?;
    }
    Ok(None)
}

fn process_file(world: &World) -> Outcome {
    let path = bundle(world, &["sleep", "1000"], |v| {
        let sets = &mut v["process"]["capabilities"];
        for set in ["bounding", "permitted", "effective"] {
            sets[set] = json!(["CAP_KILL", "CAP_SYSLOG"]);
        }
        sets["inheritable"] = json!(["CAP_KILL", "CAP_SYSLOG"]);
        sets["ambient"] = json!(["CAP_KILL"]);
        v["process"]["rlimits"] = json!([{"type": "RLIMIT_NOFILE", "soft": 77, "hard": 77}]);
        v["process"]["oomScoreAdj"] = 700.into();
        v["process"]["user"]["umask"] = 0o27.into();
    })?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    let file = world.dir.path().join("process.json");
    fs::write(
        &file,
        json!({
            "args": ["sh", "-c", "echo $PWD $A $B; ulimit -n; umask; cat /proc/self/oom_score_adj; grep CapAmb /proc/self/status"],
            "env": ["PATH=/bin", "A=file", "B=file"], "cwd": "/",
        })
        .to_string(),
    )?;
    let exec = |options: &[&str], rest: &[&str]| {
        ok(world
            .oci(&["exec", "--process"])
            .arg(&file)
            .args(options)
            .arg("a")
            .args(rest))
    };
    // Fields that the file omits come from the container's first process.
    let out = exec(&[], &[])?;
    ensure!(
        out == "/ file file\n77\n0027\n700\nCapAmb:\t0000000000000020\n",
        "{out}"
    );
    let out = exec(
        &["--cwd", "/bin", "--env", "B=option", "--cap", "CAP_SYSLOG"],
        &[],
    )?;
    ensure!(
        out == "/bin file option\n77\n0027\n700\nCapAmb:\t0000000400000020\n",
        "{out}"
    );
    let out = exec(&[], &["echo", "hello"])?;
    ensure!(out == "hello\n", "{out}");
    detached(&mut world.oci(&["delete", "-f", "a"]))?;
    Ok(None)
}

fn read_only_dev(world: &World) -> Outcome {
    take_terminal()?;
    let out = run(
        world,
        "tty; grep '^tmpfs /dev ' /proc/mounts; touch /dev/x 2>&1",
        |v| {
            v["process"]["terminal"] = true.into();
            let mounts = v["mounts"].as_array_mut().expect("mounts");
            for mount in mounts.iter_mut().filter(|m| m["destination"] == "/dev") {
                mount["options"]
                    .as_array_mut()
                    .expect("options")
                    .push("ro".into());
            }
        },
    );
    // The last command fails, and with it the container.
    let text = out.err().context("/dev is writable")?.to_string();
    ensure!(
        text.contains("/dev/pts/0") && text.contains(" ro,") && text.contains("Read-only file system"),
        "{text}"
    );
    Ok(None)
}

fn foreign_network(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("an ordinary user may not join namespaces of root's".into()));
    }
    let mut failed = Ok(());
    let path = bundle(world, &["sleep", "1000"], |v| failed = with_users(world, v))?;
    failed?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    let pid = state(world, "a")?["pid"].as_u64().context("a pid")?;
    // Join our own namespace, over which the container's users have no privilege.
    let path = bundle(
        world,
        &[
            "sh",
            "-c",
            "readlink /proc/self/ns/user; readlink /proc/self/ns/net",
        ],
        |v| {
            let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
            namespaces.retain(|n| n["type"] != "network");
            namespaces.push(json!({"type": "network", "path": "/proc/self/ns/net"}));
            namespaces.push(json!({"type": "user", "path": format!("/proc/{pid}/ns/user")}));
            let mounts = v["mounts"].as_array_mut().expect("mounts");
            mounts.retain(|mount| mount["type"] != "sysfs" && mount["type"] != "cgroup");
        },
    )?;
    let out = ok(&mut world.oci(&["run", "--bundle", &path, "b"]))?;
    let user = fs::read_link(format!("/proc/{pid}/ns/user"))?;
    let network = fs::read_link("/proc/self/ns/net")?;
    ensure!(
        out == format!("{}\n{}\n", user.display(), network.display()),
        "{out}"
    );
    detached(&mut world.oci(&["delete", "-f", "a"]))?;
    Ok(None)
}

fn hook_env(world: &World) -> Outcome {
    take_terminal()?;
    let hook = |script: &str| json!([{"path": "/bin/sh", "args": ["sh", "-c", script]}]);
    run(world, "true", |v| {
        let env = v["process"]["env"].as_array_mut().expect("an environment");
        env.push("ONE=two".into());
        v["hooks"] = json!({
            "createContainer": hook("test \"$ONE\" = two && test -z \"$RUST_BACKTRACE\""),
            "startContainer": hook("test $ONE = two && test -n \"$HOME\""),
        });
    })?;
    // A hook with its own environment inherits none. A failed hook's output is in the error.
    let done = run(world, "true", |v| {
        let env = v["process"]["env"].as_array_mut().expect("an environment");
        env.push("ONE=two".into());
        let mut hooks = hook("echo \"one is '$ONE', other '$OTHER'\" >&2; exit 3");
        hooks[0]["env"] = json!(["OTHER=x"]);
        v["process"]["terminal"] = true.into();
        v["hooks"] = json!({"startContainer": hooks});
    });
    let text = done.err().context("the hook has not failed")?.to_string();
    ensure!(
        text.contains("hook #0") && text.contains("one is '', other 'x'"),
        "{text}"
    );
    Ok(None)
}

fn delete_after_kill(world: &World) -> Outcome {
    let path = bundle(world, &["sleep", "1000"], |_| ())?;
    for id in ["a", "b", "c"] {
        detached(&mut world.oci(&["run", "--detach", "--bundle", &path, id]))?;
        detached(&mut world.oci(&["kill", id, "KILL"]))?;
        detached(&mut world.oci(&["delete", id]))?;
    }
    ensure!(ok(&mut world.oci(&["list", "-q"]))?.is_empty());
    Ok(None)
}

/// Checks that the lines of `text` contain `parts`, one each and in order.
fn has_lines(text: &str, parts: &[&str]) -> bool {
    text.lines().count() == parts.len() && text.lines().zip(parts).all(|(line, part)| line.contains(part))
}

fn debug(world: &World) -> Outcome {
    let path = bundle(world, &["sh", "-c", "echo output >&2"], |v| {
        v["linux"]["seccomp"] = json!({"defaultAction": "SCMP_ACT_ALLOW", "flags": ["SECCOMP_FILTER_FLAG_LOG"],
            "syscalls": [{"names": ["mkdir"], "action": "SCMP_ACT_ERRNO"}]});
    })?;
    let before = [
        "level=debug msg=\"loaded ",
        "created state directory",
        "\"seccomp filter flags: 2\"",
        "forked init process",
        "ready to start",
        "saved container state",
        "starting the container",
    ];
    let after = ["exited with status 0", "deleted the container"];
    let steps = |text: &str| {
        let lines: Vec<_> = text
            .lines()
            .filter(|line| !line.contains("level=warning"))
            .collect();
        lines.join("\n")
    };
    let done = output(&mut world.oci(&["--debug", "run", "--bundle", &path, "a"]))?;
    let text = steps(&String::from_utf8_lossy(&done.stderr));
    ensure!(
        has_lines(&text, &[&before[..], &["output"], &after].concat()),
        "{text}"
    );
    // In the log, if there is one, and nowhere else.
    let log = world.dir.path().join("log");
    let mut command = world.oci(&["--debug", "--log"]);
    let done = output(command.arg(&log).args(["run", "--bundle", &path, "a"]))?;
    let text = fs::read_to_string(&log)?;
    ensure!(
        done.status.success()
            && done.stderr == b"output\n"
            && has_lines(&steps(&text), &[&before[..], &after].concat()),
        "{done:?} {text}"
    );
    let path = bundle(world, &["sleep", "1000"], |_| ())?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "b"]))?;
    let done = output(&mut world.oci(&["--debug", "exec", "b", "sh", "-c", "echo output >&2"]))?;
    let text = steps(&String::from_utf8_lossy(&done.stderr));
    ensure!(
        has_lines(
            &text,
            &["joining the container", "output", "exited with status 0"]
        ),
        "{text}"
    );
    detached(&mut world.oci(&["delete", "-f", "b"]))?;
    let help = ok(&mut world.oci(&["help", "run"]))?;
    ensure!(help.starts_with("NAME:\n") && help.contains("--detach"), "{help}");
    ensure!(ok(&mut world.oci(&["help"]))?.contains("COMMANDS:"));
    ensure!(!output(&mut world.oci(&["help", "foo"]))?.status.success());
    Ok(None)
}

fn unexecuted(world: &World) -> Outcome {
    let dir = world.dir.path().join("scripts");
    fs::create_dir(&dir)?;
    fs::write(dir.join("run.sh"), "#!/no/such/shell\n")?;
    fs::set_permissions(dir.join("run.sh"), fs::Permissions::from_mode(0o755))?;
    let path = bundle(world, &["/mnt/run.sh"], |v| {
        v["root"]["readonly"] = false.into();
        let mounts = v["mounts"].as_array_mut().expect("mounts");
        mounts.push(json!({"destination": "/mnt", "source": dir, "options": ["bind"]}));
    })?;
    let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
    let text = String::from_utf8_lossy(&done.stderr).into_owned();
    ensure!(
        !done.status.success() && text == "exec /mnt/run.sh: no such file or directory\n",
        "{text:?}"
    );
    Ok(None)
}

/// The attributes of `/mnt` in a container, without those of its file system.
fn attributes_of(world: &World, source: &Path, options: &str, users: bool) -> anyhow::Result<String> {
    let mut prepared = Ok(());
    let out = run(world, "grep ' /mnt ' /proc/self/mountinfo | cut -d' ' -f6", |v| {
        if users {
            prepared = with_users(world, v);
        }
        v["root"]["readonly"] = false.into();
        let options: Vec<_> = options.split(',').collect();
        let mounts = v["mounts"].as_array_mut().expect("mounts");
        mounts.push(json!({"destination": "/mnt", "type": "bind", "source": source, "options": options}));
    });
    prepared?;
    Ok(out?.trim().to_owned())
}

fn attributes(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("an ordinary user can't prepare the source".into()));
    }
    use nix::mount::{MsFlags as Ms, mount};
    let source = world.dir.path().join("source");
    fs::create_dir(&source)?;
    let none = None::<&str>;
    isolate_mounts()?;
    mount(Some("tmpfs"), &source, Some("tmpfs"), Ms::empty(), none)?;
    let remount = |flags: Ms| mount(none, &source, none, Ms::MS_REMOUNT | Ms::MS_BIND | flags, none);
    for (now, options, expected, with_users) in [
        // Without an option, the source's attributes apply.
        (
            Ms::MS_RDONLY | Ms::MS_NOEXEC,
            "bind",
            "ro,noexec,relatime",
            Some("ro,noexec,relatime"),
        ),
        // With an option, only that one applies, except for attributes that the container's user namespace
        // cannot clear.
        (
            Ms::MS_RDONLY | Ms::MS_NOEXEC,
            "bind,dev",
            "rw,relatime",
            Some("ro,noexec,relatime"),
        ),
        (
            Ms::MS_RDONLY,
            "bind,nosuid,nodev,rprivate",
            "rw,nosuid,nodev,relatime",
            Some("ro,nosuid,nodev,relatime"),
        ),
        (Ms::MS_RDONLY, "bind,rw,nosuid", "rw,nosuid,relatime", None),
        (
            Ms::MS_NOSUID | Ms::MS_NOATIME,
            "bind,suid,atime",
            "rw,noatime",
            None,
        ),
        // The atime mode stays unless an option selects one.
        (Ms::MS_NOATIME, "bind,atime,ro", "ro,noatime", Some("ro,noatime")),
        (Ms::MS_NOATIME, "bind,relatime", "rw,relatime", None),
        (Ms::MS_NOATIME, "bind,nodiratime", "rw,nodiratime,relatime", None),
        (Ms::MS_NODIRATIME, "bind,strictatime", "rw", None),
    ] {
        remount(now)?;
        let found = attributes_of(world, &source, options, false)?;
        ensure!(found == expected, "{now:?} {options}: {found}");
        match (attributes_of(world, &source, options, true), with_users) {
            (Ok(found), Some(expected)) => {
                ensure!(found == expected, "{now:?} {options} with users: {found}");
            }
            (Err(e), None) => {
                let text = e.to_string();
                ensure!(
                    text.contains("run failed: unable to start container process: error during container init: error mounting")
                        && text.contains("operation not permitted"),
                    "{text}"
                );
            }
            (found, expected) => anyhow::bail!("{now:?} {options} with users: {found:?}, not {expected:?}"),
        }
    }
    Ok(None)
}

fn order(world: &World) -> Outcome {
    let source = world.dir.path().join("source");
    for name in ["a", "b"] {
        fs::create_dir_all(source.join(name).join("x"))?;
        fs::write(source.join(name).join("x/file"), name)?;
    }
    let layer = world.layer();
    fs::create_dir(layer.join("mnt"))?;
    fs::create_dir(layer.join("final"))?;
    for users in [false, true] {
        let mut prepared = Ok(());
        let out = run(world, "cat /final/x/x/file", |v| {
            if users {
                prepared = with_users(world, v);
            }
            let bind = |source: PathBuf, destination: PathBuf| json!({"source": source, "destination": destination, "type": "bind", "options": ["rbind", "rprivate"]});
            // The last mount binds what the others have mounted in the root, which does not exist outside.
            // Its destination is a host path.
            let mounts = v["mounts"].as_array_mut().expect("mounts");
            mounts.push(bind(source.join("a"), "/mnt".into()));
            mounts.push(bind(source.join("b"), "/mnt/x".into()));
            mounts.push(bind(layer.join("mnt"), layer.join("final")));
        });
        prepared?;
        ensure!(out? == "b", "{users}");
    }
    Ok(None)
}

/// Also where devices can't be made and are bound from the host.
fn ptmx(world: &World) -> Outcome {
    let out = run(world, "readlink /dev/ptmx", |v| {
        with_users(world, v).expect("namespaces");
        v["linux"]["devices"] = json!([{"path": "/dev/ptmx", "type": "c", "major": 5, "minor": 2}]);
    })?;
    ensure!(out == "pts/ptmx\n", "{out}");
    Ok(None)
}

fn keep_groups(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("an ordinary user can't take groups".into()));
    }
    // The caller has a group that the container knows as 7.
    let oci = |args: &[&str]| {
        let inner = world.oci(args);
        let mut command = Command::new("setpriv");
        command
            .args(["--groups", "100007"])
            .arg(inner.get_program())
            .args(inner.get_args());
        command.env("SKIFF_TEST", &world.mark);
        command
    };
    for (keeps, groups) in [("1", "0 7\n"), ("0", "0\n")] {
        let mut prepared = Ok(());
        let path = bundle(world, &["sh", "-c", "id -G >/groups; sleep 1000"], |v| {
            prepared = with_users(world, v);
            v["root"]["readonly"] = false.into();
            v["annotations"] = json!({"run.oci.keep_original_groups": keeps});
        })?;
        prepared?;
        detached(&mut oci(&["run", "--detach", "--bundle", &path, "a"]))?;
        let out = ok(&mut oci(&["exec", "a", "id", "-G"]))?;
        ensure!(out == groups, "exec, {keeps}: {out}");
        let out = ok(&mut oci(&["exec", "a", "grep", "^Groups", "/proc/1/status"]))?;
        ensure!(out.contains('7') == (keeps == "1"), "{keeps}: {out}");
        detached(&mut world.oci(&["delete", "-f", "a"]))?;
    }
    Ok(None)
}

/// The terminal is chowned through its file descriptor: /proc may be missing, and otherwise is the
/// container's.
fn exec_terminal(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("there is one user only".into()));
    }
    take_terminal()?;
    let path = bundle(world, &["sleep", "1000"], |v| {
        v["mounts"]
            .as_array_mut()
            .expect("mounts")
            .retain(|mount| mount["type"] != "proc");
    })?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    let out = ok(&mut world.oci(&[
        "exec",
        "--tty",
        "--user",
        "1000",
        "a",
        "stat",
        "-c",
        "%u",
        "/dev/pts/0",
    ]))?;
    ensure!(out.trim() == "1000", "{out}");
    detached(&mut world.oci(&["delete", "-f", "a"]))?;
    Ok(None)
}

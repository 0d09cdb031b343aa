//! Hooks and the seccomp agent.

use std::{
    fs,
    io::Read,
    os::fd::{AsRawFd, OwnedFd},
    os::unix::net::UnixListener,
    process::Stdio,
};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::{refused, run};
use crate::{
    Outcome, Test,
    oci::{bundle, detached, ok, output, state},
    world::{World, alive, eventually},
};

pub const TESTS: &[Test] = &[
    ("oci_hooks_inside_are_filtered_and_told_by_number", hooks_inside),
    ("oci_seccomp_asks_its_agent", notify),
    ("oci_failing_hooks_end_what_they_belong_to", failing_hooks),
];

fn hooks_inside(world: &World) -> Outcome {
    let hook = |script: &str| json!({"path": "/bin/sh", "args": ["sh", "-c", script]});
    let text = refused(world, |v| {
        v["process"]["noNewPrivileges"] = true.into();
        v["process"]["rlimits"] = json!([{"type": "RLIMIT_CORE", "soft": 0, "hard": 0}]);
        v["linux"]["seccomp"] = json!({"defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_KILL"}]});
        v["hooks"] = json!({"startContainer": [hook("true"), hook("mkdir /dev/shm/x; exit 0"), hook("exec mkdir /dev/shm/y")]});
    })?;
    ensure!(
        text.contains("error running startContainer hook #2:") && text.contains("bad system call"),
        "{text}"
    );
    // Host hooks start in the bundle; hooks in the container's namespaces start in its root.
    run(world, "true", |v| {
        v["hooks"] = json!({"createRuntime": [hook("test -e config.json")], "createContainer": [hook("test -e bin/busybox")],
            "poststop": [hook("test -e config.json")]});
    })?;
    Ok(None)
}

/// Receives the runtime's message to a seccomp agent.
fn agent(listener: &UnixListener) -> anyhow::Result<(Value, OwnedFd)> {
    let (stream, _) = listener.accept()?;
    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = rustix::net::RecvAncillaryBuffer::new(&mut space);
    let mut text = [0; 8192];
    let got = rustix::net::recvmsg(
        &stream,
        &mut [std::io::IoSliceMut::new(&mut text)],
        &mut control,
        rustix::net::RecvFlags::CMSG_CLOEXEC,
    )?;
    let mut fds: Vec<OwnedFd> = Vec::new();
    for message in control.drain() {
        if let rustix::net::RecvAncillaryMessage::ScmRights(received) = message {
            fds.extend(received);
        }
    }
    let value = serde_json::from_slice(&text[..got.bytes])?;
    Ok((value, fds.pop().context("a descriptor")?))
}

fn notify(world: &World) -> Outcome {
    let socket = world.dir.path().join("agent.sock");
    let listener = UnixListener::bind(&socket)?;
    for (command, no_new_privileges) in [("run", true), ("run", false), ("create", true), ("create", false)] {
        let path = bundle(
            world,
            &[
                "sh",
                "-c",
                "mkdir /tmp/x; echo $?; ln -s x /dev/shm/y 2>&- || echo denied",
            ],
            |v| {
                v["process"]["noNewPrivileges"] = no_new_privileges.into();
                v["annotations"] = json!({"k": "v"});
                v["linux"]["seccomp"] = json!({
                    "defaultAction": "SCMP_ACT_ALLOW", "listenerPath": socket, "listenerMetadata": "about it",
                    "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_AARCH64"],
                    "syscalls": [
                        {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_NOTIFY"},
                        // The runtime needs the first while it waits for the start.
                        {"names": ["accept4", "symlink", "symlinkat"], "action": "SCMP_ACT_ERRNO"},
                    ],
                });
            },
        )?;
        let mut child = world
            .oci(&[command, "--bundle", &path, "a"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let (told, fd) = agent(&listener)?;
        ensure!(
            told["fds"] == json!(["seccompFd"])
                && told["metadata"] == "about it"
                && told["state"]["id"] == "a"
                && told["state"]["status"] == "creating"
                && told["state"]["annotations"]["k"] == "v"
                && told["pid"].as_u64().is_some_and(|pid| alive(pid as u32)),
            "{told}"
        );
        if command == "create" {
            ensure!(child.wait()?.success());
            detached(&mut world.oci(&["start", "a"]))?;
        }
        let request = libseccomp::ScmpNotifReq::receive(fd.as_raw_fd())?;
        ensure!(u64::from(request.pid) != 0, "{request:?}");
        // EDQUOT, which mkdir would hardly meet here by itself.
        libseccomp::ScmpNotifResp::new_error(request.id, -122, libseccomp::ScmpNotifRespFlags::empty())
            .respond(fd.as_raw_fd())?;
        let mut text = String::new();
        child.stdout.take().context("stdout")?.read_to_string(&mut text)?;
        let mut error = String::new();
        child
            .stderr
            .take()
            .context("stderr")?
            .read_to_string(&mut error)?;
        ensure!(child.wait()?.success(), "{error}");
        ensure!(
            text == "1\ndenied\n" && error.to_lowercase().contains("quota"),
            "{text}{error}"
        );
        detached(&mut world.oci(&["delete", "--force", "a"]))?;
    }
    // Without an agent the container does not run.
    let text = refused(world, |v| {
        v["linux"]["seccomp"] = json!({
            "defaultAction": "SCMP_ACT_ALLOW", "listenerPath": world.dir.path().join("nobody.sock"),
            "syscalls": [{"names": ["mkdir"], "action": "SCMP_ACT_NOTIFY"}],
        });
    })?;
    ensure!(text.contains("seccomp agent"), "{text}");
    let mut create = world.oci(&["create", "a"]);
    create.current_dir(world.dir.path().join("bundle"));
    ensure!(
        !create
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()?
            .success()
    );
    ensure!(ok(&mut world.oci(&["list", "-q"]))?.is_empty());
    Ok(None)
}

fn failing_hooks(world: &World) -> Outcome {
    let record = world.dir.path().join("record");
    let write = |name: &str| json!({"path": "/bin/sh", "args": ["sh", "-c", format!("echo {name} >> {}", record.display())]});
    let fails = json!({"path": "/bin/false"});
    let recorded = || {
        let text = fs::read_to_string(&record).unwrap_or_default();
        let _ = fs::remove_file(&record);
        text
    };
    // A hook that fails before the start causes an error, and the poststop hooks run.
    for kind in ["prestart", "createRuntime", "createContainer"] {
        let text = refused(world, |v| {
            v["hooks"] =
                json!({ kind: [write("first"), fails, write("second")], "poststop": [write("stop")] });
        })?;
        ensure!(text.contains(kind) && text.contains("/bin/false"), "{text}");
        ensure!(recorded() == "first\nstop\n");
    }
    // At the start: the process ends.
    let path = bundle(world, &["sleep", "1000"], |v| {
        v["hooks"] = json!({"startContainer": [{"path": "/bin/false"}]});
    })?;
    detached(&mut world.oci(&["create", "--bundle", &path, "a"]))?;
    let done = output(&mut world.oci(&["start", "a"]))?;
    ensure!(
        !done.status.success() && String::from_utf8_lossy(&done.stderr).contains("startContainer"),
        "{done:?}"
    );
    eventually("it ends", || {
        (state(world, "a").ok()?["status"] == "stopped").then_some(())
    })?;
    detached(&mut world.oci(&["delete", "a"]))?;
    // A failed poststart hook kills the process. After a failed poststop hook, the other hooks still run.
    let path = bundle(world, &["sleep", "1000"], |v| {
        v["hooks"] = json!({"poststart": [fails], "poststop": [fails, write("stop")]});
    })?;
    detached(&mut world.oci(&["create", "--bundle", &path, "a"]))?;
    ensure!(!output(&mut world.oci(&["start", "a"]))?.status.success());
    eventually("it ends", || {
        (state(world, "a").ok()?["status"] == "stopped").then_some(())
    })?;
    ok(&mut world.oci(&["delete", "a"]))?;
    ensure!(recorded() == "stop\n");
    // A hook gets its own environment, arguments and path.
    let script = format!("echo \"$0 $A\" > {}; cat >> {0}", record.display());
    let out = run(world, "true", |v| {
        v["hooks"] =
            json!({"createRuntime": [{"path": "/bin/sh", "args": ["named", "-c", script], "env": ["A=b"]}]});
    })?;
    ensure!(out.is_empty());
    let text = recorded();
    ensure!(text.starts_with("named b\n{"), "{text}");
    let told: Value = serde_json::from_str(text.lines().nth(1).context("the state")?)?;
    ensure!(
        told["id"] == "a"
            && told["status"] == "creating"
            && told["pid"].is_u64()
            && told["bundle"].is_string(),
        "{told}"
    );
    Ok(None)
}

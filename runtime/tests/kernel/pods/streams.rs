//! Exec, attach, terminals and logs.

use std::{
    fs,
    io::{Read, Write},
};

use anyhow::{Context, ensure};
use skiff_runtime::supervisor::Event;

use super::{exec, read_until, start};
use crate::{
    Outcome, Test,
    world::{World, event, eventually, exited},
};

pub const TESTS: &[Test] = &[
    ("pod_exec_returns_output_and_exit_code", exec_pipes),
    ("pod_exec_with_a_terminal_has_one", exec_terminal),
    ("pod_attach_gives_stdin_and_output", attach),
    ("pod_container_terminal_can_be_attached_and_resized", terminal),
    ("pod_log_is_rotated_and_long_lines_are_split", rotation),
];

fn exec_pipes(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    pod.create(&world.shell("a", "exec sleep 1000"))?;
    ensure!(pod.exec(&exec(&["true"], false)).is_err(), "exec before start");
    pod.start("a")?;
    let (number, pid, streams) = pod.exec(&exec(
        &[
            "sh",
            "-c",
            "cat; echo oops >&2; tr '\\0' ' ' </proc/1/cmdline; exit 5",
        ],
        false,
    ))?;
    ensure!(pid > 1);
    let mut stdin = fs::File::from(streams.stdin.context("stdin")?);
    stdin.write_all(b"hello\n")?;
    drop(stdin);
    let mut out = String::new();
    fs::File::from(streams.stdout.context("stdout")?).read_to_string(&mut out)?;
    let mut err = String::new();
    fs::File::from(streams.stderr.context("stderr")?).read_to_string(&mut err)?;
    ensure!(out == "hello\nsleep 1000 " && err == "oops\n", "{out:?} {err:?}");
    let exit = event(&pod, |e| match e {
        Event::ExecExited { exec, exit } if *exec == number => Some(exit.clone()),
        _ => None,
    })?;
    ensure!(exit.code == 5);
    let e = pod.exec(&exec(&["nope"], false)).unwrap_err();
    ensure!(
        e.to_string() == "exec: \"nope\": executable file not found in $PATH",
        "{e}"
    );
    let (number, _, _streams) = pod.exec(&exec(&["sleep", "1000"], false))?;
    pod.kill_exec(number, 15)?;
    let exit = event(&pod, |e| match e {
        Event::ExecExited { exec, exit } if *exec == number => Some(exit.clone()),
        _ => None,
    })?;
    ensure!(exit.signal == Some(15), "{exit:?}");
    // Job control gives the second child a process group of its own. The third has left the session.
    let script = "sleep 1001 & set -m; sleep 1002 & set +m; busybox setsid sh -c 'exec sleep 1003' & wait";
    let (number, _, _streams) = pod.exec(&exec(&["sh", "-c", script], true))?;
    let sleepers = |expected: &str| {
        eventually(expected, || {
            let script = "echo $(cat /proc/[0-9]*/cmdline | tr '\\0' '\\n' | grep -x '100[123]' | sort)";
            let (_, _, streams) = pod.exec(&exec(&["sh", "-c", script], false)).ok()?;
            let seen = std::io::read_to_string(fs::File::from(streams.stdout?)).ok()?;
            (seen.trim() == expected).then_some(())
        })
    };
    sleepers("1001 1002 1003")?;
    pod.kill_exec(number, 9)?;
    sleepers("1003")?;
    pod.stop()?;
    Ok(None)
}

fn exec_terminal(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    pod.create(&world.shell("a", "exec sleep 1000"))?;
    pod.start("a")?;
    let (number, _, streams) = pod.exec(&exec(&["sh"], true))?;
    ensure!(streams.stdin.is_none() && streams.stderr.is_none());
    let terminal = streams.stdout.context("a terminal")?;
    pod.resize("a", Some(number), 123, 45)?;
    nix::unistd::write(&terminal, b"stty size; tty; exit 7\n")?;
    let text = read_until(&terminal, "/dev/pts/")?;
    ensure!(text.contains("45 123"), "{text}");
    let exit = event(&pod, |e| match e {
        Event::ExecExited { exec, exit } if *exec == number => Some(exit.clone()),
        _ => None,
    })?;
    ensure!(exit.code == 7);
    pod.stop()?;
    Ok(None)
}

fn attach(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let mut container = world.shell("a", "while read l; do echo got $l; done; echo end >&2");
    container.stdin = true;
    container.stdin_once = true;
    pod.create(&container)?;
    let streams = pod.attach("a")?;
    pod.start("a")?;
    let mut stdin = fs::File::from(streams.stdin.context("stdin")?);
    stdin.write_all(b"one\ntwo\n")?;
    let stdout = streams.stdout.context("stdout")?;
    read_until(&stdout, "got two\n")?;
    // stdinOnce: the last one attached closes it.
    drop(stdin);
    let mut err = String::new();
    fs::File::from(streams.stderr.context("stderr")?).read_to_string(&mut err)?;
    ensure!(err == "end\n", "{err}");
    exited(&pod, "a")?;
    ensure!(
        world.logged("a").contains("got one\ngot two\n"),
        "{}",
        world.logged("a")
    );
    pod.stop()?;
    Ok(None)
}

fn terminal(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let mut container = world.shell(
        "a",
        // As systemd does, the shell closes its terminal and opens it again.
        "exec <&- >&- 2>&-; until [ -e /dev/go ]; do sleep 0.01; done; exec 0<>/dev/pts/0 1>&0 2>&0
        stty -echo; echo ready; read x; stty size; echo typed $x; tty; ls -l /dev/console",
    );
    let mut process = container.spec.process().clone().context("a process")?;
    process.set_terminal(Some(true));
    container.spec.set_process(Some(process));
    pod.create(&container)?;
    let first = pod.attach("a")?.stdout.context("a terminal")?;
    let second = pod.attach("a")?.stdout.context("a terminal")?;
    pod.start("a")?;
    let script = "while [ -e /proc/1/fd/2 ]; do sleep 0.01; done";
    let (number, ..) = pod.exec(&exec(&["sh", "-c", script], false))?;
    event(&pod, |e| {
        matches!(e, Event::ExecExited { exec, .. } if *exec == number).then_some(())
    })?;
    pod.exec(&exec(&["sh", "-c", ": >/dev/go"], false))?;
    read_until(&first, "ready")?;
    pod.resize("a", None, 99, 33)?;
    nix::unistd::write(&first, b"words\n")?;
    let text = read_until(&second, "console")?;
    ensure!(
        text.contains("33 99") && text.contains("typed words") && text.contains("/dev/pts/0"),
        "{text}"
    );
    exited(&pod, "a")?;
    ensure!(world.logged("a").contains("typed words"));
    pod.stop()?;
    Ok(None)
}

fn rotation(world: &World) -> Outcome {
    let (_spawner, pod) = start(world)?;
    let mut container = world.shell("a", "head -c 20000 /dev/zero | tr '\\0' x; echo; for i in $(seq 500); do echo line $i; done; echo -n rest");
    container.log_max_bytes = 8192;
    container.log_files = 3;
    world.run(&pod, &container)?;
    let mut files: Vec<_> = fs::read_dir(world.dir.path().join("logs"))?
        .map(|e| e.map(|e| e.file_name()))
        .collect::<Result<_, _>>()?;
    files.sort();
    ensure!(files.len() <= 3 && files[0] == "a", "{files:?}");
    // The last rotation may have come at any line: the youngest two files together have the end.
    // Or all of it came at once, into one file.
    let younger = fs::read_to_string(world.log("a").with_extension("1")).unwrap_or_default();
    let last = younger + &fs::read_to_string(world.log("a"))?;
    ensure!(
        last.contains("stdout F line 500") && last.ends_with("stdout P rest\n"),
        "{last}"
    );
    pod.stop()?;
    Ok(None)
}

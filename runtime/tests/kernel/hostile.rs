//! Malicious bundles and images: the public vulnerabilities of runc since 2019, which must not happen here.
//! Each test names its CVEs. These are the defences:
//!
//! - 2019-5736: the binary runs from a read-only mount, an entrypoint that resolves to it is refused, and the
//!   runtime's processes are not dumpable.
//! - 2019-16884, 2019-19921: a mount at `/proc` must be a procfs. Below it, only the files that report the
//!   container's share of the machine may be covered.
//! - 2021-30465, 2024-45310: mount points are created and attached through descriptors inside the root.
//! - 2021-43784: messages between the runtime's processes are length-prefixed JSON, so one field cannot
//!   overflow into the next.
//! - 2022-24769, 2022-29162: only the capabilities that the configuration lists are inheritable.
//! - 2023-25809: a read-only `/sys` is recursively read-only.
//! - 2023-27561, 2023-28642: `/proc` and `/sys` must be plain directories, with no symlink in the path.
//! - 2024-21626: no descriptor leaks, and a working directory outside the root is refused.
//! - 2025-31133: masks use the host's `/dev/null`, and only if it is the character device 1:3.
//! - 2025-52565: a symlink at `/dev/console` is refused, and the terminal must come from a devpts.
//! - 2025-52881: labels, `oom_score_adj` and sysctls are written through the host's `/proc` before the
//!   container's mounts are visible, and sysctls only to a procfs.

use std::{
    fs,
    io::{ErrorKind, Read},
    os::unix::{
        fs::{FileTypeExt, MetadataExt, PermissionsExt, symlink},
        io::{AsFd, AsRawFd},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context, ensure};
use rustix::fs::{CWD, RenameFlags};
use serde_json::{Value, json};
use skiff_sys::mount::{MOUNT_ATTR_RDONLY, MountAttr, mount_setattr};

use crate::{
    Outcome, Test,
    oci::{bundle, detached, ok, output, state},
    world::{World, eventually, take_terminal},
};

pub const TESTS: &[Test] = &[
    ("oci_hostile_entrypoint_cannot_be_the_runtime_itself", own_program),
    (
        "oci_hostile_program_exchanged_before_its_start_cannot_write_the_runtime",
        exchanged_program,
    ),
    (
        "oci_hostile_binary_is_read_only_behind_foreground_commands",
        foreground_binary,
    ),
    ("oci_hostile_waiting_process_shows_nothing", waiting),
    ("oci_hostile_proc_is_real_and_in_its_place", proc_mounts),
    (
        "oci_hostile_links_swapped_during_mounts_stay_inside",
        swapped_links,
    ),
    (
        "oci_hostile_links_swapped_during_copies_stay_inside",
        swapped_copies,
    ),
    ("oci_hostile_lengths_are_errors", lengths),
    ("oci_hostile_capabilities_are_not_inheritable", inheritable),
    ("oci_hostile_cgroups_are_read_only_without_a_namespace", cgroups),
    (
        "oci_hostile_directory_of_hierarchies_is_not_the_hosts",
        hierarchies,
    ),
    (
        "oci_hostile_working_directory_and_descriptors_stay_inside",
        leaked,
    ),
    ("oci_hostile_masks_are_the_hosts_null_device", masks),
    ("oci_hostile_console_is_no_link", console),
    ("oci_hostile_image_takes_no_writes_meant_for_proc", proc_writes),
    ("oci_hostile_null_device_of_the_host_keeps_its_owner", null_owner),
];

/// A bundle with a writable root file system of its own.
fn writable(
    world: &World,
    args: &[&str],
    edit: impl FnOnce(&mut Value),
) -> anyhow::Result<(String, PathBuf)> {
    let root = world.dir.path().join("own-root");
    if !root.exists() {
        let copied = Command::new("cp")
            .args(["-a".as_ref(), world.layer().as_os_str(), root.as_os_str()])
            .status()?;
        ensure!(copied.success());
    }
    let path = bundle(world, args, |v| {
        v["root"] = json!({"path": root, "readonly": false});
        edit(v);
    })?;
    Ok((path, root))
}

/// The error of a run that must fail.
fn refused(world: &World, bundle: &str) -> anyhow::Result<String> {
    let done = output(&mut world.oci(&["run", "--bundle", bundle, "a"]))?;
    let text = String::from_utf8_lossy(&done.stderr).into_owned();
    ensure!(!done.status.success(), "it ran: {done:?}");
    let _ = output(&mut world.oci(&["delete", "--force", "a"]));
    Ok(text)
}

fn mount(value: &mut Value, mount: Value) {
    value["mounts"].as_array_mut().expect("a list").push(mount);
}

/// CVE-2019-5736: the program file of the runtime overwritten over /proc/self/exe.
fn own_program(world: &World) -> Outcome {
    let (path, root) = writable(world, &["/entry"], |_| ())?;
    for (entry, link) in [
        ("/proc/self/exe", true),
        ("#!/proc/self/exe\n", false),
        ("#! /bin/again x\n", false),
    ] {
        let _ = fs::remove_file(root.join("entry"));
        let _ = fs::remove_file(root.join("bin/again"));
        symlink("/proc/self/exe", root.join("bin/again"))?;
        if link {
            symlink(entry, root.join("entry"))?;
        } else {
            fs::write(root.join("entry"), entry)?;
            fs::set_permissions(root.join("entry"), fs::Permissions::from_mode(0o755))?;
        }
        let text = refused(world, &path)?;
        ensure!(text.contains("permission denied"), "{entry:?}: {text}");
    }
    // From inside, the binary of a joining process cannot be opened.
    let (path, _) = writable(world, &["sleep", "1000"], |_| ())?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    for program in ["/entry", "/proc/self/exe", "/bin/again"] {
        let done = output(&mut world.oci(&["exec", "a", program]))?;
        let text = String::from_utf8_lossy(&done.stderr);
        ensure!(
            !done.status.success() && text.contains("permission denied"),
            "{program}: {done:?}"
        );
    }
    detached(&mut world.oci(&["delete", "--force", "a"]))?;
    Ok(None)
}

/// CVE-2019-5736 again: between the check and the exec, the program becomes a script whose interpreter is the
/// runtime.
fn exchanged_program(world: &World) -> Outcome {
    // Use a private copy, because the binary that tests execute all the time cannot be written anyway.
    let runtime = world.dir.path().join("runtime");
    fs::copy(std::env::current_exe()?, &runtime)?;
    let length = fs::metadata(&runtime)?.len();
    let oci = |args: &[&str]| world.oci_from(&runtime, args);
    let untouched = || Ok::<_, anyhow::Error>(fs::metadata(&runtime)?.len() == length);

    let program = ["/busybox", "sh", "-c", "read x </go; echo harmless >/said"];
    let libraries = |v: &mut Value| {
        for directory in ["/lib", "/lib64", "/usr"] {
            // arm64 has no /lib64.
            if fs::metadata(directory).is_err() {
                continue;
            }
            let options = ["rbind", "ro"];
            mount(
                v,
                json!({"destination": directory, "type": "bind", "source": directory, "options": options}),
            );
        }
    };
    let (path, root) = writable(world, &program, libraries)?;
    let entry = root.join("busybox");
    let hostile = root.join("hostile");
    fs::copy("/bin/busybox", &entry)?;
    fs::write(&hostile, "#!/proc/self/exe __hold\n")?;
    fs::set_permissions(&hostile, fs::Permissions::from_mode(0o755))?;
    for pipe in ["go", "said"] {
        nix::unistd::mkfifo(&root.join(pipe), nix::sys::stat::Mode::S_IRWXU)?;
    }
    let exchange = || rustix::fs::renameat_with(CWD, &entry, CWD, &hostile, RenameFlags::EXCHANGE);
    // By the time the executed program continues, no command is running the file.
    let was_hostile = || -> anyhow::Result<bool> {
        fs::write(root.join("go"), "\n")?;
        Ok(fs::read_to_string(root.join("said"))? == "hostile\n")
    };

    detached(&mut oci(&["create", "--bundle", &path, "a"]))?;
    exchange()?;
    detached(&mut oci(&["start", "a"]))?;
    ensure!(was_hostile()?);
    ensure!(untouched()?, "written after create and start");
    detached(&mut oci(&["delete", "--force", "a"]))?;

    // With `exec` the race window is short.
    let until_met = |attempt: &dyn Fn() -> anyhow::Result<bool>| {
        let goes_on = AtomicBool::new(true);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while goes_on.load(Ordering::Relaxed) {
                    let _ = exchange();
                }
            });
            let met = (0..500).map(|_| attempt()).find(|met| !matches!(met, Ok(false)));
            goes_on.store(false, Ordering::Relaxed);
            Ok::<_, anyhow::Error>(met.transpose()?.is_some())
        })
    };
    let (path, _) = writable(world, &["sleep", "1000"], libraries)?;
    detached(&mut oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    let exec = [&["exec", "--detach", "a"], &program[..]].concat();
    let met_by_exec = until_met(&|| {
        let status = oci(&exec)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()?;
        // The exec is rejected if the first check finds the script.
        Ok(status.success() && was_hostile()?)
    })?;
    ensure!(untouched()?, "written after exec");
    detached(&mut oci(&["delete", "--force", "a"]))?;

    Ok((!met_by_exec).then(|| "never exchanged in the right moment".to_owned()))
}

/// CVE-2019-5736 without a race: a container's process is forked from the runtime, so both have the same
/// `/proc/self/exe`.
fn foreground_binary(world: &World) -> Outcome {
    // A private copy, because the kernel refuses writes to a binary while any process executes it.
    let runtime = world.dir.path().join("runtime");
    fs::copy(std::env::current_exe()?, &runtime)?;
    let path = bundle(world, &["sh", "-c", "echo ready; exec cat"], |_| ())?;
    let mut running = Vec::new();
    for args in [
        &["run", "--bundle", &path, "a"][..],
        &["exec", "a", "sh", "-c", "echo ready; exec cat"],
    ] {
        let mut command = world.oci_from(&runtime, args);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdout.as_mut().context("stdout")?.read_exact(&mut [0; 6])?;
        let binary = fs::File::open(format!("/proc/{}/exe", child.id()))?;
        running.push((args[0], child, binary));
        eventually("the state is published", || state(world, "a").ok())?;
    }
    for (name, child, _) in running.iter_mut().rev() {
        // This closes its stdin first.
        ensure!(child.wait()?.success(), "{name}");
    }
    for (name, _, binary) in running {
        let reopened = format!("/proc/self/fd/{}", binary.as_raw_fd());
        let opened = fs::OpenOptions::new().append(true).open(reopened);
        ensure!(
            matches!(&opened, Err(e) if e.kind() == ErrorKind::ReadOnlyFilesystem),
            "{name}: {opened:?}"
        );
        let writable = MountAttr {
            clear: MOUNT_ATTR_RDONLY,
            ..Default::default()
        };
        ensure!(
            mount_setattr(binary.as_fd(), &writable).is_err(),
            "{name}: remounted"
        );
    }
    Ok(None)
}

/// Acts as a hostile program that runs as the runtime's binary: keeps the file open and executes another
/// program, which writes to it.
pub fn hold() -> ExitCode {
    let own = fs::File::open("/proc/self/exe").expect("our own program");
    rustix::io::fcntl_setfd(&own, rustix::io::FdFlags::empty()).expect("keep it open");
    let script = format!(
        "read x </go; echo x >>/proc/self/fd/{}; echo hostile >/said",
        own.as_raw_fd()
    );
    let error = Command::new("/bin/sh").args(["-c", &script]).exec();
    panic!("execute a shell: {error}")
}

/// CVE-2016-9962, CVE-2019-5736: reaching the open files and the binary of a process through `/proc` before
/// its exec.
fn waiting(world: &World) -> Outcome {
    let path = bundle(world, &["sleep", "1000"], |_| ())?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    let pid = state(world, "a")?["pid"].clone();
    // A hook from the second container's image runs beside the waiting first process and tries to inspect it.
    let look = "test $PPID = 1 && ! readlink /proc/1/exe && ! readlink /proc/1/fd/0 && ! cat /proc/1/environ";
    let path = bundle(world, &["cat", "/proc/self/oom_score_adj"], |v| {
        v["process"]["oomScoreAdj"] = 900.into();
        v["hooks"] = json!({"startContainer": [{"path": "/bin/sh", "args": ["sh", "-c", look]}]});
    })?;
    ensure!(ok(&mut world.oci(&["run", "--bundle", &path, "b"]))? == "900\n");
    let path = bundle(world, &["sleep", "1000"], |v| {
        v["process"]["oomScoreAdj"] = 900.into();
        for namespace in v["linux"]["namespaces"].as_array_mut().expect("namespaces") {
            let kind = namespace["type"].as_str().unwrap_or_default().to_owned();
            if ["pid", "user"].contains(&kind.as_str()) {
                namespace["path"] = format!("/proc/{pid}/ns/{kind}").into();
            }
        }
        if world.rootless {
            v["linux"]["uidMappings"] = Value::Null;
            v["linux"]["gidMappings"] = Value::Null;
        }
    })?;
    detached(&mut world.oci(&["create", "--preserve-fds", "5", "--bundle", &path, "b"]))?;
    let second = format!("/proc/{}", state(world, "b")?["pid"]);
    ensure!(fs::read_to_string(format!("{second}/oom_score_adj"))? == "900\n");
    let status = fs::read_to_string(format!("{second}/status"))?;
    let inside = status.lines().find(|line| line.starts_with("NSpid:"));
    let inside = inside
        .and_then(|line| line.split('\t').next_back())
        .context("its id")?;
    let look =
        format!("cd /proc/{inside} && ! readlink exe && ! readlink fd/0 && ! ls root/ && ! cat environ");
    ok(&mut world.oci(&["exec", "a", "sh", "-c", &look]))?;
    // Even a process that may inspect the waiting process finds nothing.
    if !world.rootless {
        let mut open = Vec::new();
        for entry in fs::read_dir(format!("{second}/fd"))? {
            let entry = entry?;
            let is_stream = ["0", "1", "2"].iter().any(|name| entry.file_name() == *name);
            if !is_stream {
                open.push(fs::read_link(entry.path())?);
            }
        }
        ensure!(
            open.len() == 1 && open[0].to_string_lossy().starts_with("socket:"),
            "{open:?}"
        );
    }
    ok(&mut world.oci(&["start", "b"]))?;
    for id in ["b", "a"] {
        detached(&mut world.oci(&["delete", "--force", id]))?;
    }
    Ok(None)
}

/// CVE-2019-16884, CVE-2019-19921, CVE-2023-27561, CVE-2023-28642: something else where /proc should be.
fn proc_mounts(world: &World) -> Outcome {
    let tmpfs = |at: &str| json!({"destination": at, "type": "tmpfs", "source": "tmpfs"});
    for (at, why) in [
        ("/proc", "not of type proc"),
        ("/link", "not of type proc"),
        ("/proc/sys", "inside /proc"),
        ("/proc/self/attr", "inside /proc"),
        ("/../proc/./sys", "inside /proc"),
        ("/link/sys", "inside /proc"),
        ("/top", "on the top of rootfs"),
    ] {
        let (path, root) = writable(world, &["true"], |v| mount(v, tmpfs(at)))?;
        let _ = symlink("/proc", root.join("link"));
        let _ = symlink("/", root.join("top"));
        let text = refused(world, &path)?;
        ensure!(text.contains(why), "{at}: {text}");
    }
    let (path, root) = writable(world, &["true"], |v| {
        let source = world.dir.path().join("fake");
        fs::create_dir_all(source.join("self")).expect("a directory");
        mount(
            v,
            json!({"destination": "/proc", "type": "bind", "source": source, "options": ["rbind"]}),
        );
    })?;
    refused(world, &path)?;
    // Files that show a container its own share of the machine may be mounted.
    let shown = world.dir.path().join("meminfo");
    fs::write(&shown, "MemTotal: 7 kB\n")?;
    let (path, _) = writable(world, &["cat", "/proc/meminfo"], |v| {
        mount(
            v,
            json!({"destination": "/proc/meminfo", "type": "bind", "source": shown, "options": ["bind"]}),
        );
    })?;
    ensure!(ok(&mut world.oci(&["run", "--bundle", &path, "a"]))? == "MemTotal: 7 kB\n");
    // A link where the directory should be.
    for name in ["proc", "sys"] {
        if name == "sys" && world.rootless {
            // /sys is bound from the host, so a link in the image only leads to another path in the image.
            continue;
        }
        let moved = root.join(format!("{name}-elsewhere"));
        fs::rename(root.join(name), &moved)?;
        symlink(format!("{name}-elsewhere"), root.join(name))?;
        let (path, _) = writable(world, &["true"], |_| ())?;
        let text = refused(world, &path)?;
        ensure!(text.contains("must be mounted on ordinary directory"), "{text}");
        fs::remove_file(root.join(name))?;
        fs::rename(&moved, root.join(name))?;
    }
    Ok(None)
}

/// Exchanges a directory and a link to the outside as fast as it can, until it is dropped.
struct Swapper(Child);

impl Swapper {
    fn new(directory: &Path, link: &Path) -> anyhow::Result<Self> {
        let script = format!(
            "while :; do mv -T {d} {d}.aside; mv -T {l} {d}; mv -T {d} {l}; mv -T {d}.aside {d}; done",
            d = directory.display(),
            l = link.display()
        );
        let child = Command::new("/bin/busybox")
            .args(["sh", "-c", &script])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Swapper(child))
    }
}

impl Drop for Swapper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// CVE-2021-30465, CVE-2024-45310: a volume's directory becomes a link to the outside while mounts are made.
fn swapped_links(world: &World) -> Outcome {
    let outside = world.dir.path().join("outside");
    fs::create_dir_all(outside.join("there"))?;
    fs::set_permissions(&outside, fs::Permissions::from_mode(0o777))?;
    let (path, root) = writable(world, &["true"], |v| {
        for at in ["/volume/there", "/volume/new/deeper", "/volume/there/again"] {
            mount(v, json!({"destination": at, "type": "tmpfs", "source": "tmpfs"}));
        }
        mount(
            v,
            json!({"destination": "/volume/file", "type": "bind", "source": "/dev/null", "options": ["bind"]}),
        );
    })?;
    fs::create_dir_all(root.join("volume/there"))?;
    symlink(&outside, root.join("volume-link"))?;
    let swapper = Swapper::new(&root.join("volume"), &root.join("volume-link"))?;
    let mut ran = 0;
    for _ in 0..40 {
        let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
        ran += usize::from(done.status.success());
        let _ = output(&mut world.oci(&["delete", "--force", "a"]));
    }
    drop(swapper);
    let mut names: Vec<_> = fs::read_dir(&outside)?.flatten().map(|e| e.file_name()).collect();
    names.sort();
    ensure!(names == ["there"], "made outside ({ran} ran): {names:?}");
    ensure!(fs::read_dir(outside.join("there"))?.next().is_none());
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    ensure!(!mounts.contains(&*outside.to_string_lossy()), "{mounts}");
    Ok(None)
}

/// `tmpcopyup` copies a volume that others write to: a directory becomes a link to the host's while its files
/// are copied.
fn swapped_copies(world: &World) -> Outcome {
    let outside = world.dir.path().join("outside");
    let (path, root) = writable(world, &["sh", "-c", "cat /volume/there/*"], |v| {
        let options = ["tmpcopyup"];
        mount(
            v,
            json!({"destination": "/volume", "type": "tmpfs", "source": "tmpfs", "options": options}),
        );
    })?;
    let there = root.join("volume/there");
    let link = root.join("link");
    for (directory, text) in [(&outside, "secret"), (&there, "")] {
        fs::create_dir_all(directory)?;
        (0..300).try_for_each(|number| fs::write(directory.join(number.to_string()), text))?;
    }
    symlink(&outside, &link)?;
    let goes_on = AtomicBool::new(true);
    let shown = std::thread::scope(|scope| {
        scope.spawn(|| {
            while goes_on.load(Ordering::Relaxed) {
                let _ = rustix::fs::renameat_with(CWD, &there, CWD, &link, RenameFlags::EXCHANGE);
            }
        });
        let run = |_| output(&mut world.oci(&["run", "--bundle", &path, "a"]));
        let shown: anyhow::Result<Vec<_>> = (0..10).map(run).collect();
        goes_on.store(false, Ordering::Relaxed);
        shown
    })?;
    ensure!(shown.iter().any(|done| done.status.success()), "{shown:?}");
    ensure!(
        shown.iter().all(|done| done.stdout.is_empty()),
        "copied from outside"
    );
    Ok(None)
}

/// CVE-2021-43784: a length that overflows a fixed-layout message turns the rest into settings. Our messages
/// have no fixed layout.
fn lengths(world: &World) -> Outcome {
    let long = format!("/{}", "x".repeat(70_000));
    let (path, _) = writable(world, &["true"], |v| {
        mount(
            v,
            json!({"destination": long, "type": "tmpfs", "source": "tmpfs"}),
        );
    })?;
    ensure!(refused(world, &path)?.contains("file name too long"));
    let (path, _) = writable(world, &["sh", "-c", "echo ${#X}"], |v| {
        v["process"]["env"]
            .as_array_mut()
            .expect("a list")
            .push(format!("X={}", "y".repeat(100_000)).into());
    })?;
    ensure!(ok(&mut world.oci(&["run", "--bundle", &path, "a"]))? == "100000\n");
    Ok(None)
}

/// CVE-2022-24769, CVE-2022-29162: capabilities that a program with file capabilities inherits.
fn inheritable(world: &World) -> Outcome {
    let (path, _) = writable(world, &["sleep", "1000"], |_| ())?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    for exec in [&["exec", "a"][..], &["exec", "--cap", "CAP_KILL", "a"]] {
        let status = ok(world.oci(exec).args(["cat", "/proc/self/status"]))?;
        for set in ["CapInh", "CapAmb"] {
            let line = status.lines().find(|l| l.starts_with(set)).unwrap_or_default();
            ensure!(line.ends_with("\t0000000000000000"), "{exec:?}: {line}");
        }
    }
    detached(&mut world.oci(&["delete", "--force", "a"]))?;
    Ok(None)
}

/// CVE-2023-25809: without a cgroup namespace the host's cgroups are writable.
fn cgroups(world: &World) -> Outcome {
    let (path, _) = writable(world, &["cat", "/proc/self/mountinfo"], |v| {
        let namespaces = v["linux"]["namespaces"].as_array_mut().expect("a list");
        namespaces.retain(|n| n["type"] != "cgroup" && n["type"] != "network");
    })?;
    let mounts = ok(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
    let mut below_sys = 0;
    for line in mounts.lines() {
        let fields: Vec<_> = line.split(' ').collect();
        if fields[4].starts_with("/sys") {
            below_sys += 1;
            ensure!(fields[5].split(',').any(|o| o == "ro"), "writable: {line}");
        }
    }
    ensure!(below_sys > 0, "{mounts}");
    Ok(None)
}

/// A container may see the host's directory of the v1 hierarchies, but not when it could make that writable.
fn hierarchies(world: &World) -> Outcome {
    let new = format!("/sys/fs/cgroup/skiff-test-{}", std::process::id());
    let script = format!(
        "mount -o remount,bind,rw /sys/fs/cgroup 2>/dev/null; mkdir {new} 2>/dev/null && echo made; \
         [ ! -d /sys/fs/cgroup/memory ] || grep -qx 1 /sys/fs/cgroup/memory/cgroup.procs && echo shown"
    );
    let v1 = skiff_runtime::cgroups_available().version == skiff_runtime::Version::V1;
    for may_mount in [false, true] {
        let path = bundle(world, &["sh", "-c", &script], |v| {
            let sets = v["process"]["capabilities"].as_object_mut().expect("sets");
            if may_mount {
                for set in sets.values_mut() {
                    set.as_array_mut().expect("names").push("CAP_SYS_ADMIN".into());
                }
            }
        })?;
        let shown = ok(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
        ensure!(shown.ends_with("shown\n") || !v1, "{shown:?}");
        // The test is meaningful only if the container really has the privilege.
        ensure!(shown.starts_with("made\n") == may_mount || !v1, "{shown:?}");
        ensure!(!std::path::Path::new(&new).exists(), "made on the host");
    }
    Ok(None)
}

/// CVE-2024-21626: a descriptor of the host, and a working directory behind it.
fn leaked(world: &World) -> Outcome {
    // Leave a file descriptor open, as a careless caller would.
    let host = fs::File::open("/")?;
    rustix::io::fcntl_setfd(&host, rustix::io::FdFlags::empty())?;
    let (path, _) = writable(world, &["ls", "/proc/self/fd"], |_| ())?;
    let shown = ok(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
    // The fourth is the directory that is listed.
    ensure!(shown == "0\n1\n2\n3\n", "{shown:?}");
    for fd in 3..12.max(host.as_raw_fd() + 1) {
        let cwd = format!("/proc/self/fd/{fd}");
        let (path, root) = writable(world, &["pwd"], |v| v["process"]["cwd"] = cwd.clone().into())?;
        let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
        let shown = String::from_utf8_lossy(&done.stdout).into_owned();
        ensure!(
            !done.status.success() || shown.starts_with('/'),
            "{cwd}: {done:?}"
        );
        let _ = output(&mut world.oci(&["delete", "--force", "a"]));
        ensure!(!root.join("proc/self").exists());
    }
    let (path, _) = writable(world, &["sleep", "1000"], |_| ())?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    ensure!(ok(&mut world.oci(&["exec", "a", "ls", "/proc/self/fd"]))? == "0\n1\n2\n3\n");
    for fd in 3..12 {
        let cwd = format!("/proc/self/fd/{fd}");
        // The host's root has directories that this image lacks.
        let done = output(&mut world.oci(&["exec", "--cwd", &cwd, "a", "ls", "usr"]))?;
        ensure!(!done.status.success(), "{cwd}: {done:?}");
    }
    detached(&mut world.oci(&["delete", "--force", "a"]))?;
    Ok(None)
}

/// CVE-2025-31133: masks made with what the image calls /dev/null.
fn masks(world: &World) -> Outcome {
    let script = "cat /etc/masked; cat /dev/null; echo x >/etc/masked; ls -l /etc/masked";
    let (path, root) = writable(world, &["sh", "-c", script], |v| {
        v["mounts"]
            .as_array_mut()
            .expect("a list")
            .retain(|m| m["type"] == "proc");
        v["linux"]["maskedPaths"] = json!(["/etc/masked", "/etc/link", "/tmp"]);
    })?;
    fs::write(root.join("etc/masked"), "seen\n")?;
    fs::write(root.join("etc/target"), "target\n")?;
    symlink("/etc/target", root.join("etc/link"))?;
    let null = root.join("dev/null");
    let _ = fs::remove_file(&null);
    symlink("/etc/target", &null)?;
    let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
    // A default device that is a link to something else may be refused as well.
    let shown = String::from_utf8_lossy(&done.stdout).into_owned();
    ensure!(!shown.contains("seen"), "{done:?}");
    ensure!(!done.status.success() || shown.contains("1,   3"), "{done:?}");
    ensure!(fs::read_to_string(root.join("etc/target"))? == "target\n");
    fs::remove_file(&null)?;
    Ok(None)
}

/// CVE-2025-52565: the terminal bound where a link at /dev/console leads.
fn console(world: &World) -> Outcome {
    take_terminal()?;
    let (path, root) = writable(world, &["cat", "/proc/sysrq-trigger"], |v| {
        v["process"]["terminal"] = true.into();
        v["mounts"]
            .as_array_mut()
            .expect("a list")
            .retain(|m| m["destination"] != "/dev");
    })?;
    let _ = fs::create_dir_all(root.join("dev/pts"));
    for target in ["/proc/sysrq-trigger", "/etc/passwd"] {
        let _ = fs::remove_file(root.join("dev/console"));
        symlink(target, root.join("dev/console"))?;
        let text = refused(world, &path)?;
        ensure!(text.contains("/dev/console"), "{target}: {text}");
    }
    fs::remove_file(root.join("dev/console"))?;
    Ok(None)
}

/// CVE-2025-52881: writes meant for the kernel's files end in an image's.
fn proc_writes(world: &World) -> Outcome {
    let (path, root) = writable(world, &["cat", "/proc/sys/kernel/msgmax"], |v| {
        v["linux"]["sysctl"] = json!({"kernel.msgmax": "8191"});
        v["process"]["oomScoreAdj"] = 500.into();
    })?;
    let fake = root.join("proc/sys/kernel");
    fs::create_dir_all(&fake)?;
    fs::write(fake.join("msgmax"), "fake")?;
    fs::create_dir_all(root.join("proc/self"))?;
    fs::write(root.join("proc/self/oom_score_adj"), "fake")?;
    ensure!(ok(&mut world.oci(&["run", "--bundle", &path, "a"]))? == "8191\n");
    ensure!(fs::read_to_string(fake.join("msgmax"))? == "fake");
    ensure!(fs::read_to_string(root.join("proc/self/oom_score_adj"))? == "fake");
    skiff_sys::tree::remove(root.join("proc/sys"))?;
    skiff_sys::tree::remove(root.join("proc/self"))?;
    Ok(None)
}

/// Standard streams that are the host's null device become the container's, whatever root there does with it.
fn null_owner(world: &World) -> Outcome {
    let before = fs::metadata("/dev/null")?;
    ensure!(before.file_type().is_char_device());
    let script = "chmod 600 /dev/stdin; echo $(id -u) >/dev/stdout";
    for user in [0, 1000] {
        let (path, _) = writable(world, &["sh", "-c", script], |v| {
            if !world.rootless {
                v["process"]["user"] = json!({"uid": user, "gid": user});
            }
        })?;
        // Its other streams are pipes, which belong to the user.
        let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
        let expected = if world.rootless { 0 } else { user };
        ensure!(done.stdout == format!("{expected}\n").as_bytes(), "{done:?}");
    }
    let (path, _) = writable(world, &["sleep", "1000"], |_| ())?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "b"]))?;
    output(&mut world.oci(&["exec", "b", "sh", "-c", script]))?;
    let after = fs::metadata("/dev/null")?;
    if !world.rootless {
        fs::set_permissions("/dev/null", before.permissions())?;
    }
    ensure!((before.uid(), before.gid(), before.mode()) == (after.uid(), after.gid(), after.mode()));
    if !world.rootless {
        // The container may have replaced the device, and the runtime must not block on it.
        ok(&mut world.oci(&["exec", "b", "sh", "-c", "rm /dev/null; mkfifo /dev/null"]))?;
        let done = output(&mut world.oci(&["exec", "b", "true"]))?;
        let text = String::from_utf8_lossy(&done.stderr);
        ensure!(text.contains("/dev/null is not the null device"), "{done:?}");
    }
    detached(&mut world.oci(&["delete", "--force", "b"]))?;
    Ok(None)
}

//! Session keyrings. busybox has no `keyctl`, so the containers borrow the host's Perl to make system calls.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read},
    os::unix::process::CommandExt,
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};
use oci_spec::runtime::Spec;
use serde_json::{Value, json};
use skiff_runtime::{spawner::Spawner, supervisor::Exec};

use crate::{
    Outcome, Test,
    oci::{bundle, ok},
    world::{World, eventually},
};

pub const TESTS: &[Test] = &[
    ("oci_keyring_is_not_shared_across_roots", roots),
    ("keyring_is_not_shared_across_pods", pods),
    ("oci_keyring_of_the_caller_is_unusable_beyond_the_quota", quota),
];

/// A command that prints the serial number of its session keyring, or the negated errno, and then runs the
/// Perl code `then`.
fn print_keyring(then: &str) -> [String; 3] {
    // keyctl(KEYCTL_GET_KEYRING_ID, KEY_SPEC_SESSION_KEYRING, 0)
    let keyctl = libc::SYS_keyctl;
    let script =
        format!(r#"$| = 1; $id = syscall({keyctl}, 0, -3, 0); print $id < 0 ? -$! : $id, "\n"; {then}"#);
    ["/usr/bin/perl".into(), "-e".into(), script]
}

/// Makes a configuration print its keyring.
fn configure(world: &World, config: &mut Value, then: &str) {
    config["process"]["args"] = json!(print_keyring(then));
    config["linux"]["seccomp"] = Value::Null;
    for directory in ["/lib", "/lib64", "/usr"] {
        if fs::exists(directory).expect("look at the root directory") {
            fs::create_dir_all(world.layer().join(&directory[1..])).expect("create a mount point");
            let mount = json!({"destination": directory, "type": "bind", "source": directory, "options": ["rbind", "ro"]});
            config["mounts"].as_array_mut().expect("mounts").push(mount);
        }
    }
}

fn unavailable() -> Option<String> {
    fs::metadata("/proc/keys")
        .err()
        .map(|_| "no keyrings in this kernel".into())
}

fn roots(world: &World) -> Outcome {
    if let Some(reason) = unavailable() {
        return Ok(Some(reason));
    }
    let path = bundle(world, &[], |config| configure(world, config, "<STDIN>"))?;
    let mut running = Vec::new();
    let mut serials = Vec::new();
    for root in ["first", "second"] {
        let oci = |args: &[&str]| {
            let mut command = world.oci(&["--root"]);
            command.arg(world.dir.path().join(root)).args(args);
            command
        };
        let mut run = oci(&["run", "--bundle", &path, "app"]);
        let mut child = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut serial = String::new();
        BufReader::new(child.stdout.take().context("stdout")?).read_line(&mut serial)?;
        running.push(child);
        eventually("the state is published", || ok(&mut oci(&["state", "app"])).ok())?;
        ensure!(ok(oci(&["exec", "app"]).args(print_keyring("")))? == serial);
        serials.push(serial.trim().parse::<i32>()?);
    }
    for mut child in running {
        ensure!(child.wait()?.success());
    }
    ensure!(
        serials[0] > 0 && serials[1] > 0 && serials[0] != serials[1],
        "{serials:?}"
    );
    Ok(None)
}

fn pods(world: &World) -> Outcome {
    if let Some(reason) = unavailable() {
        return Ok(Some(reason));
    }
    let spawner = Spawner::start()?;
    let mut pods = Vec::new();
    let mut serials = Vec::new();
    for name in ["one", "two"] {
        let mut sandbox = world.sandbox();
        sandbox.dir.set_file_name(name);
        sandbox.uid = name.into();
        let pod = spawner.create_pod(&sandbox)?;
        let mut container = world.container(name, &[]);
        container.id = "app-0".into();
        let mut config = json!(container.spec);
        configure(world, &mut config, "sleep 60");
        container.spec = serde_json::from_value::<Spec>(config)?;
        pod.run(&container)?;
        let serial = eventually("it prints", || world.logged(name).trim().parse::<i32>().ok())?;
        let mut process = container.spec.process().clone().context("a process")?;
        process.set_args(Some(print_keyring("").into()));
        let container = container.id;
        let (_, _, streams) = pod.exec(&Exec { container, process })?;
        let joined = io::read_to_string(fs::File::from(streams.stdout.context("stdout")?))?;
        ensure!(joined == format!("{serial}\n"), "{joined} is not {serial}");
        serials.push(serial);
        pods.push(pod);
    }
    for pod in pods {
        pod.stop()?;
    }
    ensure!(
        serials[0] > 0 && serials[1] > 0 && serials[0] != serials[1],
        "{serials:?}"
    );
    Ok(None)
}

fn quota(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some(
            "needs root, for a user id whose quota no other test uses".into(),
        ));
    }
    if let Some(reason) = unavailable() {
        return Ok(Some(reason));
    }
    let user = 2_000_000_000 + std::process::id();
    let path = bundle(world, &[], |config| {
        configure(world, config, "");
        let linux = &mut config["linux"];
        linux["namespaces"]
            .as_array_mut()
            .expect("namespaces")
            .push(json!({"type": "user"}));
        linux["uidMappings"] = json!([{"containerID": 0, "hostID": user, "size": 1}]);
        linux["gidMappings"] = linux["uidMappings"].clone();
    })?;
    // Fills the quota with keys in its process keyring, which go when it exits.
    let add_key = libc::SYS_add_key;
    let script = format!(
        r#"$| = 1; ($type, $data) = ("user", "x");
        1 while syscall({add_key}, $type, $name = "" . ++$count, $data, 1, -2) > 0; print "full"; <STDIN>"#
    );
    let mut filler = Command::new("/usr/bin/perl");
    filler.args(["-e", &script]).uid(user).gid(user);
    let mut filler = filler.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    filler
        .stdout
        .as_mut()
        .context("stdout")?
        .read_exact(&mut [0; 4])?;
    let printed = ok(&mut world.oci(&["run", "--bundle", &path, "a"]));
    filler.wait()?;
    let printed = printed?;
    ensure!(printed == format!("-{}\n", libc::ENOSYS), "{printed}");
    Ok(None)
}

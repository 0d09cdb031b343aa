//! Start, stop and restart of `skiff up`.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::net::UnixDatagram,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::PostParams;
use serde_json::json;
use skiff_tests::{
    Background, Cluster, Output, Role, User, container_status, eventually, need, run, shell_pod,
    web_deployment, web_service,
};

use crate::{has, same};

skiff_tests::cases! {
    own:
        up_starts_a_ready_node_and_down_leaves_nothing,
        down_without_purge_keeps_the_objects_and_a_snapshot_brings_them_back,
        a_snapshot_of_the_first_format_is_restored_and_one_of_an_unknown_format_refused,
        a_killed_server_has_lost_nothing,
        a_killed_agent_finds_its_pods_again,
        a_data_directory_cut_short_is_healed_or_refused,
        a_monitor_that_is_being_killed_is_followed_by_another,
        what_can_not_work_is_refused_with_the_reason;
    ordinary:
        without_a_range_of_ids_pods_have_one_user,
        a_server_obeys_a_signal_that_comes_just_before_it_is_ready;
    plain: the_command_line_teaches;
}

fn up_starts_a_ready_node_and_down_leaves_nothing(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let said = cluster.up("").succeeds()?;
    has(&said, &["ready after", "export KUBECONFIG="])?;
    let nodes = cluster.kubectl("get nodes").succeeds()?;
    ensure!(
        nodes.lines().nth(1).is_some_and(|line| line.contains(" Ready ")),
        "{nodes}"
    );
    for role in [Role::Monitor, Role::Server, Role::Agent, Role::Spawner] {
        let found = cluster.processes_with(role);
        ensure!(found.len() == 1, "{role:?}: {:?}", cluster.processes());
    }
    has(&cluster.up("").succeeds()?, &["skiff is already running"])?;
    has(
        &cluster.up("--max-pods 7").fails(1)?,
        &["without --max-pods=7", "skiff down"],
    )?;
    let status = cluster.skiff("status");
    // Only the debug build beside this test is known to be unoptimized.
    if skiff_tests::skiff_binary().ends_with("debug/skiff") {
        has(&status.stderr, &["this binary is not optimised"])?;
    }
    has(
        &status.succeeds()?,
        &[
            "monitor  running",
            "server   running",
            "agent    running",
            ", ready",
        ],
    )?;
    // An HTTP proxy is for external traffic, not for the cluster.
    let mut status = cluster.skiff_command("status -o json")?;
    let status = run(status.env("HTTPS_PROXY", "http://127.0.0.1:9"))?.succeeds()?;
    let status: serde_json::Value = serde_json::from_str(&status)?;
    same(&status["cluster"]["nodes"][0]["ready"], &json!(true))?;
    same(status["processes"].as_array().map(Vec::len), Some(3))?;
    same(
        cluster.skiff("kubeconfig --path").succeeds()?.trim(),
        &cluster.kubeconfig().display().to_string(),
    )?;
    let ns = cluster.namespace()?;
    ns.apply(&[shell_pod("p", &cluster.image("v1")?, "sleep 1000")])?;
    ns.wait_ready("p")?;
    same(cluster.processes_with(Role::Supervisor).len(), 1)?;
    drop(ns);
    let left = cluster.left_after_down();
    ensure!(left.is_empty(), "{left:#?}");
    has(&cluster.skiff("down --purge").succeeds()?, &["it has no data in"])?;
    has(&cluster.skiff("status").fails(1)?, &["no cluster runs here"])
}

fn down_without_purge_keeps_the_objects_and_a_snapshot_brings_them_back(user: User) -> Result<()> {
    let cluster = Cluster::start_with(user, "--node-name=named")?;
    has(&cluster.up("").succeeds()?, &["node named ready"])?;
    cluster
        .kubectl("create configmap kept --from-literal=k=v")
        .succeeds()?;
    let node = cluster.kubectl("get nodes -o name").succeeds()?;
    has(&cluster.down().succeeds()?, &["its data stays in"])?;
    ensure!(cluster.processes().is_empty(), "{:?}", cluster.processes());
    cluster.up("").succeeds()?;
    same(
        cluster
            .kubectl("get configmap kept -o jsonpath={.data.k}")
            .succeeds()?
            .as_str(),
        "v",
    )?;
    same(cluster.kubectl("get nodes -o name").succeeds()?, node)?;

    // One snapshot comes from the running server and one from its data directory; both hold the same object.
    let [live, stopped] = ["live", "stopped"].map(|name| cluster.home().join(name).display().to_string());
    let saved = cluster.skiff(format!("snapshot save {live}")).succeeds()?;
    has(&saved, &["core/configmaps", "saved"])?;
    cluster.down().succeeds()?;
    cluster.skiff(format!("snapshot save {stopped}")).succeeds()?;
    has(
        &cluster.skiff(format!("snapshot inspect {stopped}")).succeeds()?,
        &["core/configmaps"],
    )?;
    has(
        &cluster.skiff(format!("snapshot restore {live}")).fails(1)?,
        &["is not empty"],
    )?;
    skiff_sys::tree::remove(cluster.data_dir().join("store"))?;
    cluster.skiff(format!("snapshot restore {live}")).succeeds()?;
    cluster.up("").succeeds()?;
    let restored: ConfigMap = cluster.block_on(async {
        let api = kube::Api::<ConfigMap>::default_namespaced(cluster.client());
        anyhow::Ok(api.get("kept").await?)
    })?;
    same(
        restored.data.and_then(|data| data.get("k").cloned()).as_deref(),
        Some("v"),
    )
}

fn a_snapshot_of_the_first_format_is_restored_and_one_of_an_unknown_format_refused(user: User) -> Result<()> {
    let kept = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../control/store/tests/data/snapshot-format-1"
    );
    let cluster = Cluster::new(user)?;
    let first = cluster.home().join("first");
    let newer = cluster.home().join("newer");
    let mut bytes = fs::read(kept)?;
    fs::write(&first, &bytes)?;
    // This byte follows the eight magic bytes.
    bytes[8] = 200;
    fs::write(&newer, &bytes)?;
    for file in [&first, &newer] {
        user.own(file)?;
    }
    let skiff = |command: &str, file: &std::path::Path| {
        cluster.skiff(["snapshot", command, &file.to_string_lossy()].as_slice())
    };
    for command in ["inspect", "restore"] {
        has(
            &skiff(command, &newer).fails(1)?,
            &["its format is 200; this version supports 1"],
        )?;
    }
    ensure!(
        !cluster.data_dir().join("store").exists(),
        "a refused snapshot has made a store"
    );
    has(
        &skiff("inspect", &first).succeeds()?,
        &["revision 42, 41 objects", "40 core/configmaps"],
    )?;
    let restored = skiff("restore", &first).succeeds()?;
    has(&restored, &[", 41 objects", "restored"])?;
    let revision = restored
        .split([' ', ','])
        .find_map(|word| word.parse::<u64>().ok());
    ensure!(revision > Some(1_000_000_042), "{restored}");
    // A store of an unknown format is left alone.
    let format = cluster.data_dir().join("store/FORMAT");
    let known = fs::read(&format)?;
    fs::write(&format, "7\n")?;
    let again = cluster.home().join("again");
    has(
        &skiff("save", &again).fails(1)?,
        &["has format \"7\"; this version supports format 1"],
    )?;
    fs::write(&format, known)?;
    ensure!(!again.exists());
    Ok(())
}

fn a_server_obeys_a_signal_that_comes_just_before_it_is_ready(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let path = cluster.home().join("notify");
    let supervisor = UnixDatagram::bind(&path)?;
    user.own(&path)?;
    // A full queue holds the server in its readiness notification. One sender's buffer might fill before the
    // queue does.
    let send = || {
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        sender.send_to(b".", &path)
    };
    while send().is_ok() {}

    let mut command = cluster.skiff_command(format!("server --port {}", cluster.port()))?;
    let mut server = Background::start(command.env("NOTIFY_SOCKET", &path))?;
    server.line(|line| line.contains("serving") && line.contains("advertise"))?;
    server.interrupt();
    // The event loop that answers this has also dispatched the signal.
    cluster.kubectl("get --raw /version").succeeds()?;
    supervisor.set_nonblocking(true)?;
    while supervisor.recv(&mut [0]).is_ok() {}
    same(server.end()?.0, 0)
}

fn a_killed_server_has_lost_nothing(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let api = ns.api::<ConfigMap>();
    let create = |number: usize| {
        let object: ConfigMap = serde_json::from_value(
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("m-{number}")}}),
        )?;
        Ok::<_, anyhow::Error>(cluster.block_on(api.create(&PostParams::default(), &object))?)
    };
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        for number in 0..50 {
            acknowledged.extend(create(round * 50 + number)?.metadata.name);
        }
        let server = cluster.processes_with(Role::Server).pop().context("a server")?;
        server.kill();
        eventually("the server to be back", || {
            ensure!(!server.is_alive(), "it lives");
            same(cluster.kubectl("get --raw /readyz").succeeds()?.as_str(), "ok")
        })?;
    }
    let there = ns.kubectl("get configmaps -o name").succeeds()?;
    for name in acknowledged {
        ensure!(
            there.lines().any(|line| line == format!("configmap/{name}")),
            "{name} was acknowledged and is gone"
        );
    }
    Ok(())
}

fn a_killed_agent_finds_its_pods_again(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    ns.apply(&[shell_pod("p", &cluster.image("v1")?, "echo up; sleep 1000")])?;
    let before = ns.wait_ready("p")?;
    // Containers are not found by command line, because the shell executes its last command in place.
    let containers = || -> Vec<(i32, u64)> {
        let found = cluster.processes_with(Role::Container).into_iter();
        found.map(|process| (process.pid, process.start_time)).collect()
    };
    let containers_before = containers();
    let agent = cluster.processes_with(Role::Agent).pop().context("an agent")?;
    agent.kill();
    eventually("another agent", || {
        ensure!(
            cluster
                .processes_with(Role::Agent)
                .iter()
                .any(|found| *found != agent && found.is_alive()),
            "none yet"
        );
        same(
            ns.kubectl("exec p -- echo still there").succeeds()?.as_str(),
            "still there\n",
        )
    })?;
    same(&containers(), &containers_before)?;
    let id = |pod: &Pod| {
        container_status(pod, "main").map(|status| (status.container_id.clone(), status.restart_count))
    };
    same(id(&ns.get::<Pod>("p")?), id(&before))?;

    // Pods also outlive a new version at the path of the old one, which keeps the options. A binary at
    // another path leaves the running cluster alone.
    let monitor = cluster.processes_with(Role::Monitor).pop().context("a monitor")?;
    let program = cluster.home().join("skiff");
    // In a child, so that no fork of this process holds the copy open for writing (ETXTBSY).
    let running = format!("/proc/{}/exe", monitor.pid);
    run(Command::new("install").arg(running).arg(&program))?.succeeds()?;
    let up = || -> Result<String> {
        let mut up = user.command(&program)?;
        up.arg("up")
            .env("SKIFF_DATA_DIR", cluster.data_dir())
            .env("SKIFF_RUN_DIR", cluster.run_dir());
        run(&mut up)?.succeeds()
    };
    has(&up()?, &["is already running", "a different binary"])?;
    monitor.kill();
    up()?;
    let new = program.with_extension("new");
    run(Command::new("install").arg(&program).arg(&new))?.succeeds()?;
    fs::rename(&new, &program)?;
    has(&up()?, &["restarted the server and agent with this binary"])?;
    let [monitor] = &cluster.processes_with(Role::Monitor)[..] else {
        anyhow::bail!("{:?}", cluster.processes());
    };
    same(fs::read_link(format!("/proc/{}/exe", monitor.pid))?, program)?;
    eventually("the pod by the new agent", || {
        same(ns.kubectl("exec p -- echo here").succeeds()?.as_str(), "here\n")
    })?;
    same(&containers(), &containers_before)?;
    same(id(&ns.get::<Pod>("p")?), id(&before))
}

fn a_data_directory_cut_short_is_healed_or_refused(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    // A power loss during the first start may leave these files.
    let pki = cluster.data_dir().join("pki");
    for dir in [cluster.data_dir(), pki.clone(), cluster.data_dir().join("store")] {
        fs::create_dir(&dir)?;
        user.own(&dir)?;
    }
    // `cluster.json` itself appears only when it is complete and synced.
    let cut = cluster.data_dir().join("cluster.77.tmp");
    fs::write(&cut, "{\"clus")?;
    user.own(&cut)?;
    cluster.up("").succeeds()?;
    cluster.kubectl("create configmap kept").succeeds()?;
    cluster.down().succeeds()?;
    // A lost key must not be regenerated: that would invalidate everything signed with it.
    fs::write(pki.join("ca.crt"), "nonsense")?;
    let refused = cluster.up("");
    ensure!(
        refused.code != 0 && refused.stderr.contains("ca.crt"),
        "{refused}"
    );
    Ok(())
}

/// A `skiff up` right after a kill must not report that the cluster already runs.
fn a_monitor_that_is_being_killed_is_followed_by_another(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    for _ in 0..3 {
        let monitor = cluster.processes_with(Role::Monitor).pop().context("a monitor")?;
        let server = cluster.processes_with(Role::Server);
        monitor.kill();
        let said = cluster.up("").succeeds()?;
        ensure!(!said.contains("is already running"), "{said}");
        same(cluster.processes_with(Role::Monitor).len(), 1)?;
        same(cluster.processes_with(Role::Server), server)?;
    }
    Ok(())
}

fn without_a_range_of_ids_pods_have_one_user(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?.without_id_range()?;
    has(&cluster.skiff("check").stdout, &["no range for"])?;
    cluster.up("").succeeds()?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let mut other = shell_pod("other", &image, "id");
    other["spec"]["securityContext"] = json!({"runAsUser": 1000});
    ns.apply(&[web_deployment("web", &image, 2), web_service("web"), other])?;
    ns.wait_rolled_out("web")?;
    let target = ns.node_address("web")?;
    eventually("an answer", || has(&http_get(target)?, &["Hello from web-"]))?;
    let pod = ns.pods("app=web")?.pop().context("a pod")?;
    has(
        &ns.kubectl(["exec", &pod, "--", "id"]).succeeds()?,
        &["uid=0(root)"],
    )?;
    eventually("the reason", || {
        has(
            &ns.kubectl("get events").succeeds()?,
            &["container can't run as user 1000", "/etc/subuid"],
        )
    })
}

fn http_get(target: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect(target)?;
    stream.set_read_timeout(Some(skiff_tests::deadline()))?;
    write!(stream, "GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

fn what_can_not_work_is_refused_with_the_reason(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let taken = TcpListener::bind(("0.0.0.0", cluster.port()))?;
    let refused = cluster.up("").fails(1)?;
    has(
        &refused,
        &[&format!("port {} is in use", cluster.port()), "--port"],
    )?;
    drop(taken);
    // A node of another cluster, whose agent does not run.
    let identity = cluster.data_dir().join("node.kubeconfig");
    fs::create_dir(cluster.data_dir())?;
    fs::write(&identity, "its key")?;
    for path in [&cluster.data_dir(), &identity] {
        user.own(path)?;
    }
    has(
        &cluster.up("").fails(1)?,
        &["is a node of a cluster", "skiff agent"],
    )?;
    has(&cluster.skiff("status").fails(1)?, &["skiff agent"])?;
    same(fs::read_to_string(&identity)?.as_str(), "its key")?;
    fs::remove_file(&identity)?;
    let fails = |options: &str, code: i32, parts: &[&str]| -> Result<()> {
        has(&cluster.up(options).fails(code)?, parts)
    };
    fails("--nonsense", 2, &["unexpected argument '--nonsense'"])?;
    fails(
        "--cluster-cidr=x",
        2,
        &["invalid value 'x' for '--cluster-cidr <CIDR[,IPV6-CIDR]>'"],
    )?;
    fails("--cluster-cidr=10.96.0.0/15", 1, &["overlap"])?;
    fails("--node-name=Not_A_Name", 1, &["is not a valid node name"])?;
    has(&cluster.down().succeeds()?, &["skiff is down"])?;
    cluster.up("--cluster-domain=first.test").succeeds()?;
    cluster.down().succeeds()?;
    fails(
        "--cluster-domain=second.test",
        1,
        &["was started with", "first.test"],
    )
}

fn the_command_line_teaches() -> Result<()> {
    let program = std::env::var_os("SKIFF_BIN")
        .map_or_else(|| skiff_tests::target_dir().join("debug/skiff"), Into::into);
    let skiff = |word: &str| -> Result<Output> { run(Command::new(&program).args(word.split(' '))) };
    has(
        &skiff("up --help")?.succeeds()?,
        &["--port", "[default: 6443]", "--cluster-cidr"],
    )?;
    let checked = skiff("check")?;
    has(
        &checked.stdout,
        &["kernel", "namespaces", "cgroups", "overlay", "containers"],
    )?;
    // The check refuses what the start refuses, for the same reason.
    for (variable, value, reason) in [
        ("SKIFF_IMAGE_CACHE_SIZE", "off", "give a size"),
        ("SKIFF_DATA_DIR", "/dev/null/data", "not a directory"),
        ("SKIFF_RUN_DIR", "/dev/null/run", "not a directory"),
    ] {
        let checked = run(Command::new(&program).arg("check").env(variable, value))?;
        has(&checked.stdout.to_lowercase(), &["missing", reason])?;
        checked.fails(1)?;
    }
    let dir = tempfile::tempdir()?;
    let config = dir.path().join("config.yaml");
    for (setting, reason) in [
        ("private-registry: absent", "absent"),
        ("backup-dir: absent", "must be a writable directory"),
        ("manifests: absent", "--manifests"),
        ("node-label: {kubernetes.io/own: a}", "may not give itself"),
        ("virtual-ip: 192.0.2.1\nlisten: 127.0.0.1", "leave --listen out"),
    ] {
        fs::write(&config, setting)?;
        let mut check = Command::new(&program);
        check.arg("check").env("SKIFF_CONFIG", &config);
        let checked = run(check.env("SKIFF_DATA_DIR", dir.path().join("data")))?;
        has(&checked.stdout, &["MISSING  settings", reason])?;
        checked.fails(1)?;
    }
    if skiff_tests::need_root().is_ok() {
        // As in an ordinary container.
        let mut check = Command::new(need("setpriv")?);
        check.args(["--inh-caps=-sys_admin", "--bounding-set=-sys_admin"]);
        let checked = run(check.arg(&program).arg("check"))?;
        has(&checked.stdout, &["MISSING  namespaces", "--privileged"])?;
        checked.fails(1)?;
        // The start sets sysctls, which an ordinary container forbids too.
        let cover =
            "mount --bind /proc/sys /proc/sys && mount -o remount,bind,ro /proc/sys && exec \"$0\" check";
        let checked = run(Command::new(need("unshare")?)
            .args(["--mount", "sh", "-c", cover])
            .arg(&program))?;
        has(
            &checked.stdout,
            &["MISSING  pod network", "ip_forward", "--privileged"],
        )?;
        same(checked.stdout.contains("modprobe"), false)?;
        checked.fails(1)?;
    }
    let script = skiff("completion bash")?.succeeds()?;
    let bash = need("bash")?;
    skiff_tests::run_with_input(Command::new(bash).arg("-n"), script.as_bytes())?.succeeds()?;
    // A write error is a failure; a closed pipe is not.
    let (reader, gone) = std::io::pipe()?;
    drop(reader);
    let full = fs::File::options().write(true).open("/dev/full")?;
    for (output, code) in [(Stdio::from(gone), 0), (full.into(), 1)] {
        let mut command = Command::new(&program);
        command.args(["completion", "bash"]).stderr(Stdio::null());
        same(command.stdout(output).status()?.code(), Some(code))?;
    }
    Ok(())
}

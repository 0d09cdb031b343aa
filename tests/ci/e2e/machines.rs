//! Running a cluster on machines: the configuration file, join tokens, backups, kubectl, and a host's
//! shutdown. The services of `skiff install` need systemd: `tests/release-checks/vm` runs them.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Lan, User, container_status, eventually, has_condition, need, run, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_node_joins_with_a_created_token_until_it_is_revoked,
        a_backup_rebuilds_the_cluster_with_its_secrets_and_ranges,
        kubectl_is_downloaded_once_and_a_kubeconfig_is_merged,
        pods_get_their_grace_period_when_the_host_shuts_down,
        a_dry_run_prints_the_units_and_writes_nothing;
}

/// Writes a file into the home directory of a cluster's user, and returns its path.
fn write(cluster: &Cluster, name: &str, text: &str) -> Result<String> {
    let path = cluster.home().join(name);
    fs::write(&path, text)?;
    cluster.user().own(&path)?;
    Ok(path.display().to_string())
}

fn a_node_joins_with_a_created_token_until_it_is_revoked(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let worker = lan.host(user)?;
    let address = server.address().to_string();
    let text = format!("advertise: {address}\nnode-name: first\nnode-taint: [dedicated=api:NoSchedule]\n");
    let config = write(&server, "config.yaml", &text)?;
    server.serve(format!("--config {config}"))?;
    server.start(format!("agent --local-server --config {config}"))?;
    let node = server.wait_node("first", "a role", |node| {
        json!(node.metadata.labels)["node-role.kubernetes.io/control-plane"] == ""
    })?;
    same(&json!(node.status)["addresses"][0]["address"], &json!(address))?;
    has(
        &json!(node.spec).to_string(),
        &[r#"{"effect":"NoSchedule","key":"dedicated","value":"api"}"#],
    )?;

    let join = |token: &str| {
        format!(
            "agent --node-name {} --join {} --token {token}",
            worker.name(),
            server.url()
        )
    };
    let revoked = server.skiff("token create --ttl 0").succeeds()?;
    let brief = server.skiff("token create --ttl 1s").succeeds()?;
    let command = server
        .skiff("token create --description rack-2 --print-join-command")
        .succeeds()?;
    let prefix = format!("skiff install agent --join {} --token ", server.url());
    let valid = command
        .trim()
        .strip_prefix(&prefix)
        .with_context(|| command.clone())?;
    server.skiff(format!("token revoke {revoked}")).succeeds()?;
    eventually("the short token to expire", || {
        let listed: Vec<Value> = serde_json::from_str(&server.skiff("token list -o json").succeeds()?)?;
        same(
            listed.iter().map(|token| &token["description"]).collect(),
            vec![&json!("rack-2")],
        )
    })?;
    for token in [revoked, brief] {
        has(
            &worker.skiff(join(token.trim())).fails(1)?,
            &["has expired or was revoked"],
        )?;
    }
    let as_server = format!("server --join {} --token S{}", server.url(), &valid[1..]);
    has(&worker.skiff(as_server).fails(1)?, &["the token is not valid"])?;
    worker.start(join(valid))?;
    server.wait_nodes_ready(&[&worker])?;
    let nodes = server.kubectl("get nodes --no-headers").succeeds()?;
    same(nodes.matches("control-plane").count(), 1)
}

fn a_backup_rebuilds_the_cluster_with_its_secrets_and_ranges(user: User) -> Result<()> {
    let old = Cluster::start_with(user, "--service-cidr 10.111.0.0/16")?;
    old.kubectl("create secret generic db --from-literal=password=hunter2")
        .succeeds()?;
    let new = Cluster::new(user)?;
    let file = |name: &str| new.home().join(name).display().to_string();
    let key = run(user.command(need("age-keygen")?)?.args(["-o", &file("key")]))?;
    let recipient = key.stderr.split_whitespace().last().context("the public key")?;
    let plain = file("plain");
    let encrypted = file("encrypted");
    old.skiff(format!("backup {encrypted} --recipient {recipient}"))
        .succeeds()?;
    has(&old.down().succeeds()?, &["its data stays in"])?;
    has(
        &old.skiff(format!("backup {plain}")).succeeds()?,
        &["not encrypted"],
    )?;
    let opened =
        run(user
            .command(need("age")?)?
            .args(["-d", "-i", &file("key"), "-o", "/dev/null", &encrypted]))?;
    opened.succeeds()?;

    let bytes = fs::read(&plain)?;
    fs::write(file("cut"), &bytes[..bytes.len() / 2])?;
    for (arguments, words) in [
        (file("cut"), "is corrupt"),
        (file("key"), "is not a backup"),
        (encrypted.clone(), "give --identity"),
    ] {
        has(&new.skiff(format!("restore {arguments}")).fails(1)?, &[words])?;
        ensure!(!new.data_dir().join("pki").exists() && !new.data_dir().join("member.json").exists());
    }
    has(
        &old.skiff(format!("restore {plain}")).fails(1)?,
        &["holds a cluster"],
    )?;
    new.skiff(format!("restore {encrypted} --identity {}", file("key")))
        .succeeds()?;
    new.up("").succeeds()?;
    same(
        new.kubectl("get secret db -o jsonpath={.data.password}")
            .succeeds()?
            .as_str(),
        "aHVudGVyMg==",
    )?;
    has(
        &new.kubectl("create service clusterip web --tcp 80 -o yaml")
            .succeeds()?,
        &["clusterIP: 10.111."],
    )?;
    same(new.skiff("token").succeeds()?, old.skiff("token").succeeds()?)
}

/// Answers one request for each body, in order. Returns the URL, and a thread that returns the request lines.
fn mirror(bodies: Vec<String>) -> Result<(String, std::thread::JoinHandle<Result<String>>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/release/", listener.local_addr()?);
    let answer = move |body: String| {
        let (mut stream, _) = listener.accept()?;
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        write!(
            stream,
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )?;
        Ok(head[0].clone())
    };
    Ok((
        url,
        std::thread::spawn(move || bodies.into_iter().map(answer).collect()),
    ))
}

fn kubectl_is_downloaded_once_and_a_kubeconfig_is_merged(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let release = "#!/bin/sh\necho \"$KUBECONFIG $*\"\nexit 3\n";
    let summed =
        skiff_tests::run_with_input(&mut std::process::Command::new("sha256sum"), release.as_bytes())?
            .succeeds()?;
    let bodies = [&summed, "damaged", &summed[..64], release];
    let (url, requests) = mirror(bodies.map(str::to_owned).into())?;
    // A PATH whose only kubectl is too old.
    let tools = cluster.home().join("tools");
    fs::create_dir(&tools)?;
    let old = write(
        &cluster,
        "tools/kubectl",
        "#!/bin/sh\necho '{\"clientVersion\": {\"gitVersion\": \"v1.12.0\"}}'",
    )?;
    fs::set_permissions(old, fs::Permissions::from_mode(0o755))?;
    let kubectl = || {
        let mut command = cluster.skiff_command("kubectl get pods --help")?;
        run(command
            .env("PATH", &tools)
            .env("SKIFF_KUBECTL_MIRROR", &url)
            .env("NO_PROXY", "127.0.0.1")
            .env_remove("XDG_CACHE_HOME"))
    };
    has(&kubectl()?.fails(1)?, &["does not match its SHA-256 checksum"])?;
    let expected = format!(
        "{} get pods --help\n",
        cluster.data_dir().join("kubeconfig").display()
    );
    for is_first in [true, false] {
        let output = kubectl()?;
        same(
            (output.code, &output.stdout, output.stderr.contains("downloading")),
            (3, &expected, is_first),
        )?;
    }
    let requests = requests.join().ok().context("the mirror")??;
    has(
        &requests,
        &["GET /release/v1.", "/bin/linux/", "/kubectl.sha256 "],
    )?;

    let theirs = "# mine\napiVersion: v1\nkind: Config\nclusters:\n- name: work\n  cluster:\n    server: https://127.0.0.1:1\n\
                  contexts:\n- name: work\n  context: {cluster: work, user: me}\ncurrent-context: work\nusers: null\n";
    let path = write(&cluster, "theirs", theirs)?;
    for _ in 0..2 {
        let said = run(cluster
            .skiff_command("kubeconfig --merge")?
            .env("KUBECONFIG", &path))?
        .succeeds()?;
        has(&said, &["kubectl config use-context skiff"])?;
    }
    has(
        &fs::read_to_string(&path)?,
        &[
            "# mine\n",
            "  context: {cluster: work, user: me}\ncurrent-context: work\n",
        ],
    )?;
    let merged = |words: &str| cluster.kubectl(format!("--kubeconfig {path} {words}")).succeeds();
    same(merged("config get-contexts -o name")?.as_str(), "skiff\nwork\n")?;
    has(&merged("--context skiff get nodes")?, &["Ready", "control-plane"])
}

fn pods_get_their_grace_period_when_the_host_shuts_down(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.serve("")?;
    host.join(&host, "")?;
    let ns = host.namespace()?;
    let script =
        "trap 'test -e /tmp/hook && sleep 2 && exit 7' TERM; touch /tmp/up; while :; do sleep 1 & wait; done";
    let mut pod = shell_pod("slow", &host.image("v1")?, script);
    pod["spec"]["restartPolicy"] = json!("Always");
    pod["spec"]["terminationGracePeriodSeconds"] = json!(30);
    let container = &mut pod["spec"]["containers"][0];
    container["lifecycle"] = json!({"preStop": {"exec": {"command": ["touch", "/tmp/hook"]}}});
    container["readinessProbe"] = json!({"exec": {"command": ["test", "-e", "/tmp/up"]}, "periodSeconds": 1});
    ns.apply(&[pod])?;
    ns.wait_ready("slow")?;
    host.skiff("stop-pods").succeeds()?;
    let pod = ns.wait_pod("slow", "its end", |pod| json!(pod.status)["phase"] == "Failed")?;
    same(&json!(pod.status)["reason"], &json!("Terminated"))?;
    same(
        &json!(container_status(&pod, "main"))["state"]["terminated"]["exitCode"],
        &json!(7),
    )?;
    ensure!(has_condition(&pod, "DisruptionTarget"));
    has(
        &host.kubectl("describe nodes").succeeds()?,
        &["node is shutting down"],
    )
}

fn a_dry_run_prints_the_units_and_writes_nothing(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let config = write(&cluster, "config.yaml", "max-pods: 7\n")?;
    let line = format!(
        "install server --dry-run --config {config} --port 7443 --node-label a=b --join https://127.0.0.1:1 --token Sa::secret"
    );
    let said = run(cluster
        .skiff_command(line.as_str())?
        .env_remove("XDG_CONFIG_HOME"))?;
    // Only the debug build beside this test is known to be unoptimized.
    if skiff_tests::skiff_binary().ends_with("debug/skiff") {
        has(&said.stderr, &["this binary is not optimised"])?;
    }
    let said = said.succeeds()?;
    let flags = format!("--config={config} server --port=7443\n");
    has(
        &said,
        &[
            ".config/systemd/user/skiff-agent.service",
            &flags,
            "agent --node-label=a=b --local-server\n",
        ],
    )?;
    ensure!(!said.contains("secret") && !said.contains("max-pods"), "{said}");
    ensure!(!cluster.home().join(".config").exists() && !cluster.data_dir().join("pki").exists());
    has(
        &cluster.skiff("install agent --dry-run").fails(1)?,
        &["give --join"],
    )?;
    write(&cluster, "config.yaml", "port: 1\nmax-pod: 7\n")?;
    has(
        &cluster.skiff(line.as_str()).fails(1)?,
        &["line 2", "\"max-pods\""],
    )
}

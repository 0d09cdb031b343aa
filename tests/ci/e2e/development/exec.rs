//! `skiff exec`.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Background, Host, Lan, Role, User, eventually, run, web_deployment, web_service};

use crate::{has, same};

skiff_tests::cases! {
    own: a_host_command_reaches_services_and_the_api_as_its_own_user;
}

fn a_host_command_reaches_services_and_the_api_as_its_own_user(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    has(&host.skiff("exec -- true").fails(1)?, &["no node runs here"])?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    ns.apply(&[web_deployment("web", &host.image("v1")?, 1), web_service("web")])?;
    let exec = |script: &str| host.skiff(["exec", "-n", ns.name(), "--", "sh", "-c", script]);
    let resolver = fs::read("/etc/resolv.conf")?;
    let request = "curl -sSf -m 3 --noproxy '*' http://web";
    eventually("the Service", || has(&exec(request).succeeds()?, &["web-"]))?;
    has(&exec("kubectl get nodes").succeeds()?, &[host.name()])?;
    let identity = "id -u; id -g; grep CapEff /proc/self/status";
    same(
        exec(identity).succeeds()?,
        run(user.command("/bin/sh")?.args(["-c", identity]))?.succeeds()?,
    )?;
    exec("exit 7").fails(7)?;
    host.skiff("exec -- /nowhere").fails(127)?;
    same(fs::read("/etc/resolv.conf")?, resolver)?;

    keeps_cluster_dns_when_the_host_replaces_files(&host, ns.name())?;

    let go = host.home().join("go");
    let script = format!(
        "echo started; until [ -e {} ] && {request}; do sleep 0.1; done",
        go.display()
    );
    let mut lasting =
        Background::start(&mut host.skiff_command(["exec", "-n", ns.name(), "--", "sh", "-c", &script])?)?;
    lasting.line(|line| line == "started")?;
    let agents = host.processes_with(Role::Agent);
    agents.iter().for_each(|agent| agent.kill());
    eventually("a new agent", || exec("true").succeeds())?;
    fs::write(go, "")?;
    has(&lasting.end()?.1, &["web-"])?;

    ns.apply(&[json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "pods-only"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]}})])?;
    eventually("a refusal", || exec(request).fails(7))?;

    exec("kill -KILL $$");
    eventually("the addresses to be free", || {
        ensure!(!fs::read_to_string(host.run_dir().join("agent/network/addresses.json"))?.contains("exec-"));
        Ok(())
    })
}

/// Runs a command in a mount namespace whose `/etc` stands for the host's, and which replaces its files after
/// the command has started.
fn keeps_cluster_dns_when_the_host_replaces_files(host: &Host, namespace: &str) -> Result<()> {
    let inner = "echo started; read _; getent hosts web; cat /etc/plain /etc/dir/link";
    let outer = r#"users=$(cat /etc/passwd) groups=$(cat /etc/group)
        mount -t tmpfs -o mode=755 tmpfs /etc
        cd /etc; umask 022; echo "$users" >passwd; echo "$groups" >group
        mkdir dir; ln -s ../plain dir/link; echo old >plain
        echo 'hosts: files' >nsswitch.conf; echo 'nameserver 192.0.2.53' >dir/stub; ln -s dir/stub resolv.conf
        mkfifo -m 666 dir/go; cd /
        "$@" <>/etc/dir/go | {
            read _; cd /etc
            for file in dir/stub resolv.conf nsswitch.conf plain; do echo replaced >new; mv new $file; done
            echo 1<>dir/go; cat
        }"#;
    let exec = host.skiff_command(["exec", "-n", namespace, "--", "sh", "-c", inner])?;
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-ec", outer, "sh"])
        .arg(exec.get_program())
        .args(exec.get_args())
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .envs(exec.get_envs().filter_map(|(name, value)| Some((name, value?))));
    has(
        &run(&mut command)?.succeeds()?,
        &[".svc.cluster.local\nreplaced\nreplaced"],
    )
}

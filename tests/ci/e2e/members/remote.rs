//! The administration of three servers from a machine that has only a kubeconfig.

use std::fs;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, User, eventually};

use crate::{has, same};

skiff_tests::cases! {
    plain:
        a_laptop_administers_the_cluster_also_after_the_death_of_its_server;
}

const POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse}]}";

fn in_home(host: &Host, name: &str) -> String {
    host.home().join(name).display().to_string()
}

/// Writes the kubeconfig of a new ServiceAccount with these cluster roles, and returns its path.
fn account(server: &Host, laptop: &Host, name: &str, roles: &[&str]) -> Result<String> {
    let kubectl = |words: String| server.kubectl(words).succeeds();
    kubectl(format!("-n default create serviceaccount {name}"))?;
    for role in roles {
        kubectl(format!(
            "create clusterrolebinding {name}-{role} --clusterrole {role} --serviceaccount default:{name}"
        ))?;
    }
    let token = kubectl(format!("-n default create token {name}"))?;
    let mut config: Value = serde_json::from_str(&kubectl("config view --raw --minify -o json".into())?)?;
    config["clusters"][0]["cluster"]["server"] = server.url().into();
    config["users"][0]["user"] = json!({"token": token.trim()});
    let path = in_home(laptop, name);
    fs::write(&path, config.to_string())?;
    Ok(path)
}

/// Checks that the keys need every right of `cluster-admin`, and no client certificate.
fn only_a_cluster_admin_gets_the_keys(server: &Host, laptop: &Host) -> Result<()> {
    server
        .kubectl("create clusterrole paths --verb * --non-resource-url *")
        .succeeds()?;
    let almost = account(server, laptop, "almost", &["paths", "admin"])?;
    let backup = format!("backup {}", in_home(laptop, "refused"));
    for words in ["token", "token --server", "token create", "token list", &backup] {
        eventually("the refusal", || {
            let refusal = laptop.skiff(format!("--kubeconfig {almost} {words}")).fails(1)?;
            has(&refusal, &["cluster-admin"])
        })?;
    }
    for path in ["admin/backup", "admin/logs", "snapshot/", "exports/node/volume"] {
        let get = format!("get --raw /skiff/v1/{path}");
        let refusal = server.kubectl(format!("--kubeconfig {almost} {get}")).fails(1)?;
        has(&refusal, &["cluster-admin"])?;
        let as_node = format!("{get} --as system:node:a --as-group system:nodes");
        has(&server.kubectl(as_node).fails(1)?, &["Forbidden"])?;
    }
    let bound = account(server, laptop, "bound", &["cluster-admin"])?;
    let token = eventually("the token", || {
        laptop.skiff(format!("--kubeconfig {bound} token")).succeeds()
    })?;
    same(token, server.skiff("token").succeeds()?)
}

fn a_laptop_administers_the_cluster_also_after_the_death_of_its_server() -> Result<()> {
    let lan = Lan::new()?;
    let host = || lan.host(User::Root);
    let [first, second, third, laptop] = [host()?, host()?, host()?, host()?];
    let [policy, log] = ["policy", "audit.log"].map(|name| in_home(&first, name));
    fs::write(&policy, format!("---\n{POLICY}"))?;
    first.serve(["--audit-policy-file", &policy, "--audit-log-path", &log])?;
    let export = |name: &str| {
        let path = in_home(&laptop, name);
        fs::write(
            &path,
            first.skiff(["kubeconfig", "--server", &first.url()]).succeeds()?,
        )?;
        anyhow::Ok(path)
    };
    let early = export("early")?;
    let skiff = |words: &str| laptop.skiff(format!("--kubeconfig {early} {words}"));

    let permanent = skiff("token --server").succeeds()?;
    let created = skiff("token create --server --description rack-2").succeeds()?;
    for (host, token) in [(&second, &permanent), (&third, &created)] {
        host.serve(["--join", &first.url(), "--token", token.trim()])?;
    }
    has(&skiff("token list").succeeds()?, &["rack-2"])?;
    only_a_cluster_admin_gets_the_keys(&first, &laptop)?;
    skiff(&format!("token revoke {}", created.trim())).succeeds()?;
    let audited = eventually("the audit events", || {
        let events = fs::read_to_string(&log)?;
        has(&events, &["/skiff/v1/admin/tokens/server", r#""verb":"delete""#])?;
        Ok(events)
    })?;
    for token in [&permanent, &created] {
        ensure!(!audited.contains(token.trim()), "the audit log has a token");
    }
    first
        .kubectl("-n default create secret generic db --from-literal password=hunter2")
        .succeeds()?;

    // The early kubeconfig has learned of the other servers by its use, and the late one lists them.
    let late = export("late")?;
    first.end("server", Signal::KILL)?;
    for file in [&early, &late] {
        let status = eventually("a new leader", || {
            let status = laptop.skiff(["--kubeconfig", file, "status"]);
            has(&status.clone().fails(1)?, &["not healthy: MemberDown"])?;
            Ok(status.stdout)
        })?;
        has(&status, &["answered by", "backup   none"])?;
        ensure!(!status.contains("not running"), "{status}");
    }
    let backup = in_home(&laptop, "cluster.backup");
    skiff(&format!("backup {backup}")).succeeds()?;
    let bundle = skiff(&format!("support-bundle {}", in_home(&laptop, "bundle"))).succeeds()?;
    has(&bundle, &["The logs are those of"])?;
    eventually("the removal", || skiff("server remove 1").succeeds())?;
    let members: Vec<Value> = serde_json::from_str(&skiff("server list -o json").succeeds()?)?;
    same(members.len(), 2)?;

    laptop.skiff(["restore", &backup]).succeeds()?;
    same(laptop.skiff("token --server").succeeds()?, permanent)?;
    laptop.serve("")?;
    let password = laptop.kubectl("-n default get secret db -o jsonpath={.data.password}");
    same(password.succeeds()?.as_str(), "aHVudGVyMg==")
}

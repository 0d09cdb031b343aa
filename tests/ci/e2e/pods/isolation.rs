//! Pods cannot learn the agent's secrets from the processes that they see.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use skiff_tests::{Lan, Role, User, shell_pod, writable_memory};

use crate::{has, same};

skiff_tests::cases! {
    own: no_process_in_a_pod_has_the_arguments_environment_or_memory_of_the_agent;
}

/// Prints what the first process reveals, one labelled line each.
const INSPECT: &str = r#"
    cd /proc/1
    echo "cmdline: $(tr '\0' '|' <cmdline)"
    echo "environ: $(cat environ 2>/dev/null)"
    echo "files: $(ls -A fd/ root/ cwd/ 2>/dev/null | grep -v : | tr -d '\n')"
    grep -q stack maps 2>/dev/null && echo "traceable: yes" || echo "traceable: no"
    (true >>exe || chmod u+x exe) 2>/dev/null && echo "binary: writable" || echo "binary: protected"
"#;

fn no_process_in_a_pod_has_the_arguments_environment_or_memory_of_the_agent(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    server.serve("")?;
    node.join(&server, "")?;
    let token = server.skiff("token").succeeds()?;
    let agent = node.processes_with(Role::Agent).pop().context("an agent")?;
    // A hostPID pod sees the agent itself.
    has(
        &agent.command,
        &[&format!("--token {} ", "*".repeat(token.trim().len()))],
    )?;

    let ns = server.namespace()?;
    let image = node.image("v1")?;
    let container = |name: &str, context| json!({"name": name, "image": image, "command": ["sleep", "1000"], "securityContext": context});
    let mut shared = shell_pod("shared", &image, "");
    shared["spec"]["shareProcessNamespace"] = json!(true);
    shared["spec"]["containers"] = json!([
        container(
            "restricted",
            json!({"runAsUser": 1000, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}})
        ),
        container("root", json!({})),
        container("tracer", json!({"capabilities": {"add": ["SYS_PTRACE"]}})),
    ]);
    ns.apply(&[shared, shell_pod("separate", &image, "sleep 1000")])?;
    ns.wait_ready("shared")?;
    ns.wait_ready("separate")?;

    for name in ["restricted", "root", "tracer"] {
        let seen = ns
            .kubectl(["exec", "shared", "-c", name, "--", "sh", "-c", INSPECT])
            .succeeds()?;
        // Non-dumpable processes yield only to CAP_SYS_PTRACE of the host's user namespace.
        let traceable = if name == "tracer" && user == User::Root {
            "yes"
        } else {
            "no"
        };
        let expected =
            format!("cmdline: pause|\nenviron: \nfiles: \ntraceable: {traceable}\nbinary: protected\n");
        same((name, seen), (name, expected))?;
    }

    // Containers, exec, probes and hooks begin as forks of the supervisor. They exec too soon to be caught
    // reliably, but have nothing that it lacks.
    let supervisors = node.processes_with(Role::Supervisor);
    same(supervisors.len(), 2)?;
    for supervisor in supervisors {
        same(supervisor.command.as_str(), "skiff-pod")?;
        same(fs::read(format!("/proc/{}/environ", supervisor.pid))?, Vec::new())?;
        let memory = writable_memory(supervisor.pid)?;
        ensure!(memory.contains("skiff-pod"), "the memory was not read");
        for secret in [token.trim(), "--token", "NOTIFY_SOCKET="] {
            ensure!(
                !memory.contains(secret),
                "a supervisor has {secret} in its memory"
            );
        }
    }
    Ok(())
}

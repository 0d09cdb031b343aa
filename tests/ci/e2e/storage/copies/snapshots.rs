//! Snapshots and clones, by a tenant on a machine outside the cluster.

use std::fs;

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};
use skiff_tests::{Host, Namespace, User};

use super::{Site, claim, history, in_writer, run_in, start_writer, user_of, wait_empty};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_tenant_copies_the_claims_of_its_namespace;
}

/// Returns a machine whose kubeconfig has rights on this namespace's claims, and on nothing else.
fn laptop(site: &Site, ns: &Namespace<'_>) -> Result<Host> {
    ns.kubectl("create role claims --verb=get,list,watch,create,patch,delete --resource=pvc")
        .succeeds()?;
    ns.kubectl(format!(
        "create rolebinding claims --role=claims --serviceaccount={}:default",
        ns.name()
    ))
    .succeeds()?;
    let mut config: Value = serde_json::from_str(&ns.kubectl("config view --raw -o json").succeeds()?)?;
    config["users"][0]["user"] = json!({"token": ns.kubectl("create token default").succeeds()?.trim()});
    config["clusters"][0]["cluster"]["server"] = json!(site.server.url());
    config["contexts"][0]["context"]["namespace"] = json!(ns.name());
    let laptop = site.lan.host(User::Ordinary)?;
    fs::write(laptop.home().join("config"), config.to_string())?;
    laptop.user().own(&laptop.home().join("config"))?;
    Ok(laptop)
}

fn a_tenant_copies_the_claims_of_its_namespace(user: User) -> Result<()> {
    let site = Site::start(&[user, user])?;
    site.run(|ns| {
        let laptop = laptop(&site, ns)?;
        let tenant = |words: &str| {
            laptop.skiff(format!(
                "volume {words} --kubeconfig {}/config",
                laptop.home().display()
            ))
        };
        start_writer(ns, &["data"])?;
        in_writer(ns, "echo before >/v/data/mark")?;

        // The pod names no hook.
        has(
            &tenant("snapshot data snap --quiesce hook").fails(1)?,
            &["so it was removed", "hook"],
        )?;
        ns.wait_gone::<PersistentVolumeClaim>("snap")?;
        has(
            &tenant("snapshot data snap").succeeds()?,
            &["on host-1; writers were paused for"],
        )?;
        let mut restored = claim("restored");
        restored["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "snap"});
        ns.apply(&[restored])?;
        for (words, reason) in [
            ("snapshot data snap", "already exists"),
            ("snapshot data other --max-pause 5", "--max-pause must be"),
            ("move restored --to host-2", "has no volume yet"),
            ("failover data --yes", "has no standby copy"),
            ("move default/data --to host-2", "forbidden"),
            ("clone data default/copy", "same namespace"),
            ("status -A", "forbidden"),
        ] {
            has(&tenant(words).fails(1)?, &[reason])?;
        }

        in_writer(ns, "echo after >/v/data/mark")?;
        ns.kubectl("delete statefulset/db pvc/data").succeeds()?;
        has(
            &run_in(ns, "snap", "cat mark; ! touch new 2>&1")?,
            &["before\n", "Read-only file system"],
        )?;

        has(&tenant("clone snap copy").succeeds()?, &["created clone"])?;
        tenant("move copy --to host-2").succeeds()?;
        same(
            history(&run_in(ns, "copy", "echo changed >mark; cat log")?)?.as_str(),
            "start host-1",
        )?;
        let mut far = user_of(
            ns,
            &["restored"],
            "far",
            "touch /v/restored/new && cat /v/restored/mark",
        )?;
        far["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "host-2"});
        ns.apply(&[far])?;
        same(ns.wait_succeeded("far")?.as_str(), "before\n")?;
        has(
            &tenant("status").succeeds()?,
            &["Snapshot  host-1", "Bound     host-2"],
        )?;

        ns.kubectl("delete pods,pvc --all").succeeds()?;
        site.nodes.iter().try_for_each(wait_empty)
    })
}

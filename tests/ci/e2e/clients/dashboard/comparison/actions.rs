//! Each action leaves the objects that kubectl's command leaves, even if its reply is lost and the user
//! repeats it. The dashboard acts in one namespace, and kubectl on equal objects in another.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use skiff_formats::json::{list, remove, text};
use skiff_tests::eventually;

use super::{Comparison, object, pod_spec};
use crate::{clients::dashboard::editor::review, same};

const OURS: &str = "by-dashboard";
const THEIRS: &str = "by-kubectl";
const WORKLOADS: [(&str, &str); 3] = [
    ("Deployment", "deployments"),
    ("StatefulSet", "statefulsets"),
    ("DaemonSet", "daemonsets"),
];
/// Lets the page's next request succeed, and drops its reply.
const LOSE_REPLY: &str = "(real => { window.fetch = async (path, options) => {
    const response = await real(path, options);
    if (options?.method !== 'POST') return response;
    await response.text();
    window.fetch = real;
    throw new Error('the reply was lost');
} })(window.fetch.bind(window))";

/// Returns the objects of a kind without the fields that differ between equal ones.
fn objects(comparison: &Comparison, namespace: &str, what: &str) -> Result<Vec<Value>> {
    let mut objects = list(&comparison.get(&format!("-n {namespace} {what}"))?, "items").to_vec();
    for object in &mut objects {
        let metadata = &object["metadata"];
        let owners = Value::from_iter(
            list(metadata, "ownerReferences")
                .iter()
                .map(|owner| json!([owner["name"], owner["controller"]])),
        );
        object["metadata"] =
            json!({"annotations": metadata["annotations"], "labels": metadata["labels"], "owners": owners});
        remove(object, "status");
        if object["kind"] == "Job" {
            // These have the Job's name and UID.
            for field in [
                "metadata.labels",
                "spec.selector",
                "spec.template.metadata.labels",
            ] {
                remove(object, field);
            }
        }
        if let Some(time) =
            object.pointer_mut("/spec/template/metadata/annotations/kubectl.kubernetes.io~1restartedAt")
        {
            time.as_str().context("a time")?.parse::<jiff::Timestamp>()?;
            *time = "a time".into();
        }
    }
    Ok(objects)
}

/// Confirms an action twice, runs kubectl's command once, and compares the objects of a kind.
fn compare(comparison: &Comparison, verb: &str, command: &str, kind: &str) -> Result<()> {
    let browser = &comparison.browser;
    browser.click(&format!("[data-verb={verb}]"))?;
    browser.evaluate("document.querySelector('#replicas').value = 3")?;
    browser.evaluate(LOSE_REPLY)?;
    browser.click("#proceed")?;
    browser.wait_text("#refusal", "the reply was lost")?;
    browser.click("#proceed")?;
    eventually("the dialog closes", || {
        same(
            browser.evaluate("document.querySelector('#confirm').open")?,
            json!(false),
        )
    })?;
    comparison.kubectl(format!("-n {THEIRS} {command}"))?;
    eventually(command, || {
        same(
            objects(comparison, OURS, kind)?,
            objects(comparison, THEIRS, kind)?,
        )
    })
}

pub fn run(comparison: &Comparison) -> Result<()> {
    [OURS, THEIRS]
        .into_iter()
        .try_for_each(|name| comparison.namespace(name))?;
    workloads(comparison)?;
    cron_job(comparison)?;
    drain(comparison)?;
    repeated_creation(comparison)
}

fn workloads(comparison: &Comparison) -> Result<()> {
    for version in [1, 2] {
        let mut all = Vec::new();
        for (kind, plural) in WORKLOADS {
            let labels = json!({"app": plural});
            let mut spec = pod_spec();
            spec["containers"][0]["image"] = format!("none.test/app:{version}").into();
            let annotations = json!({"kubernetes.io/change-cause": format!("version {version}"), format!("only-{version}"): "x"});
            let fields = json!({"metadata": {"annotations": annotations},
                "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}});
            all.extend(
                [OURS, THEIRS]
                    .map(|namespace| object(&format!("apps/v1/{kind}"), namespace, "app", fields.clone())),
            );
        }
        comparison.apply(&all)?;
        eventually("the revisions", || {
            let revisions = comparison.get("-A replicasets,controllerrevisions")?;
            same(list(&revisions, "items").len(), all.len() * version)
        })?;
    }
    for (_, plural) in WORKLOADS {
        comparison.open(&format!("/r/apps/v1/{plural}/{OURS}/app"))?;
        compare(
            comparison,
            "rollback",
            &format!("rollout undo {plural}/app --to-revision=1"),
            plural,
        )?;
        compare(
            comparison,
            "restart",
            &format!("rollout restart {plural}/app"),
            plural,
        )?;
    }
    compare(comparison, "delete", "delete daemonsets/app", "daemonsets")?;
    comparison.open(&format!("/r/apps/v1/deployments/{OURS}/app"))?;
    compare(
        comparison,
        "scale",
        "scale deployments/app --replicas=3",
        "deployments",
    )?;
    compare(comparison, "delete", "delete deployments/app", "replicasets")
}

fn cron_job(comparison: &Comparison) -> Result<()> {
    let mut spec = pod_spec();
    spec["restartPolicy"] = "Never".into();
    let template = json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"template": {"spec": spec}}});
    let fields = json!({"spec": {"schedule": "0 0 29 2 *", "jobTemplate": template}});
    // This is the longest name of a CronJob.
    let name = "c".repeat(52);
    comparison.apply(
        &[OURS, THEIRS].map(|namespace| object("batch/v1/CronJob", namespace, &name, fields.clone())),
    )?;
    comparison.open(&format!("/r/batch/v1/cronjobs/{OURS}/{name}"))?;
    compare(
        comparison,
        "run",
        &format!("create job manual --from=cronjob/{name}"),
        "jobs",
    )?;
    for (verb, value) in [("suspend", true), ("resume", false)] {
        compare(
            comparison,
            verb,
            &format!("patch cronjob {name} -p {}", json!({"spec": {"suspend": value}})),
            "cronjobs",
        )?;
    }
    Ok(())
}

/// Drains two Nodes without agents. They are named like the namespaces of their pods.
fn drain(comparison: &Comparison) -> Result<()> {
    let mut all = Vec::new();
    for side in [OURS, THEIRS] {
        all.push(object("v1/Node", "", side, json!({})));
        let mirror = json!({"annotations": {"kubernetes.io/config.mirror": "x"}});
        for (name, metadata) in [("bare", json!({})), ("static", mirror)] {
            let mut pod = object(
                "v1/Pod",
                side,
                name,
                json!({"metadata": metadata, "spec": pod_spec()}),
            );
            pod["spec"]["nodeName"] = side.into();
            all.push(pod);
        }
    }
    comparison.apply(&all)?;
    let browser = &comparison.browser;
    // The namespace filter does not apply to the pods of a node.
    comparison.open(&format!("/r/-/v1/nodes?ns=default&q={OURS}"))?;
    browser.wait_text("[data-label=Pods]", "2")?;
    comparison.open(&format!("/r/-/v1/nodes/-/{OURS}"))?;
    for control in ["[data-verb=drain]", "[value^=Unmanaged]", "#drain-start"] {
        browser.click(control)?;
    }
    browser.wait_text("#drain", "The node is drained")?;
    comparison.kubectl(format!("drain {THEIRS} --ignore-daemonsets --force"))?;
    let [ours, theirs] = [OURS, THEIRS].map(|side| -> Result<_> {
        let pods = comparison.get(&format!("-A pods --field-selector=spec.nodeName={side}"))?;
        let names = Vec::from_iter(
            list(&pods, "items")
                .iter()
                .map(|pod| text(pod, "metadata.name").to_owned()),
        );
        Ok((
            names,
            comparison.get(&format!("node {side}"))?["spec"]["unschedulable"].take(),
        ))
    });
    same(ours?, theirs?)
}

fn repeated_creation(comparison: &Comparison) -> Result<()> {
    let browser = &comparison.browser;
    let names = || comparison.kubectl(format!("get -n {OURS} configmaps -l made -o name"));
    // The last object passes its review, which cannot check it, and then fails.
    let text = "{apiVersion: v1, kind: ConfigMap, metadata: {generateName: made-, labels: {made: a}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: named, labels: {made: b}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: late}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: Invalid, namespace: late}}";
    comparison.open(&format!("/?ns={OURS}"))?;
    browser.click("#create")?;
    review(browser, "", text, "Not checked")?;
    browser.click("#editor-save")?;
    browser.wait_text("#editor-review", "Invalid value")?;
    let created = names()?;
    ensure!(created.lines().count() == 2, "{created}");
    comparison.kubectl(format!("delete -n {OURS} configmaps -l made"))?;
    review(browser, "Invalid", "valid", "Dry run passed")?;
    browser.click("#editor-save")?;
    browser.wait_text("#toast", "Created 4 objects")?;
    same(names()?, created)?;

    browser.click("#create")?;
    review(
        browser,
        "",
        text.lines().next().context("a line")?,
        "Dry run passed",
    )?;
    browser.evaluate(LOSE_REPLY)?;
    browser.click("#editor-save")?;
    browser.wait_text("#editor-review", "the reply was lost")?;
    browser.click("#editor-check")?;
    browser.wait_text("#toast", "Created ConfigMap made-")?;
    same(names()?.lines().count(), 3)
}

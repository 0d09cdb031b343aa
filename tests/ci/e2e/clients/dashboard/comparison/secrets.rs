//! No error, warning, event or condition brings a Secret's value to the page.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::eventually;

use super::{Comparison, object};
use crate::clients::dashboard::{PASSWORD, PASSWORD_BASE64, editor::review};

const NAMESPACE: &str = "vault";

fn shows_no_value(comparison: &Comparison) -> Result<()> {
    let script = "document.body.innerHTML + document.querySelector('#editor-text').value";
    let page = comparison.browser.evaluate(script)?.to_string();
    ensure!(
        !page.contains(PASSWORD) && !page.contains(PASSWORD_BASE64),
        "the page has the value: {page}"
    );
    Ok(())
}

pub fn run(comparison: &Comparison) -> Result<()> {
    comparison.namespace(NAMESPACE)?;
    comparison.apply(&[object(
        "v1/Secret",
        NAMESPACE,
        "db",
        json!({"stringData": {"password": PASSWORD}}),
    )])?;
    editor(comparison)?;
    reports(comparison)
}

fn editor(comparison: &Comparison) -> Result<()> {
    // Each policy quotes the value if the Secret has the label of its name.
    for action in ["Deny", "Warn"] {
        let name = action.to_lowercase();
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["secrets"]});
        let validation = json!({"expression": "false", "messageExpression": format!("'{name} says ' + string(object.data.password)")});
        let policy = json!({"matchConstraints": {"resourceRules": [rule], "objectSelector": {"matchLabels": {"policy": name}}}, "validations": [validation]});
        let binding = json!({"policyName": name, "validationActions": [action]});
        comparison.apply(&[
            object(
                "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy",
                "",
                &name,
                json!({"spec": policy}),
            ),
            object(
                "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicyBinding",
                "",
                &name,
                json!({"spec": binding}),
            ),
        ])?;
    }
    eventually("both policies are in force", || {
        let tried = |name| {
            comparison.kubectl(format!(
                "--warnings-as-errors label -n {NAMESPACE} secret db policy={name} --dry-run=server"
            ))
        };
        ensure!(
            tried("deny").is_err() && tried("warn").is_err(),
            "a policy admits the change"
        );
        Ok(())
    })?;
    comparison.open(&format!("/r/-/v1/secrets/{NAMESPACE}/db"))?;
    comparison.browser.click("[data-verb=edit]")?;
    for (old, new, expected) in [
        ("kind:", "tpye: a\nkind:", "unknown field"),
        ("tpye: a", "immutable: [1]", "immutable"),
        ("immutable: [1]", "stringData: {'bad key': a}", "bad key"),
        ("stringData: {'bad key': a}", "", "No changes"),
        (
            "metadata:",
            "metadata:\n  labels: {policy: deny}",
            "deny says (hidden)",
        ),
        ("deny", "warn", "warn says (hidden)"),
        ("type: Opaque", "type: other", "immutable"),
    ] {
        review(&comparison.browser, old, new, expected)?;
        shows_no_value(comparison)?;
    }
    comparison.browser.click("#editor-close")?;
    comparison.browser.click("#editor-close.danger")
}

fn reports(comparison: &Comparison) -> Result<()> {
    let message = format!("the login {PASSWORD} was refused");
    let status = json!({"conditions": [{"type": "Ready", "status": "False", "reason": "Refused", "message": message}]});
    comparison.apply(&[object(
        "a.test/v1/Widget",
        NAMESPACE,
        "app",
        json!({"status": status}),
    )])?;
    let uid = comparison.get(&format!("-n {NAMESPACE} widget app"))?["metadata"]["uid"].take();
    let about = json!({"apiVersion": "a.test/v1", "kind": "Widget", "namespace": NAMESPACE, "name": "app", "uid": uid});
    let event = json!({"involvedObject": about, "type": "Warning", "reason": "Refused", "message": message});
    comparison.apply(&[object("v1/Event", NAMESPACE, "refused", event)])?;
    let widget = format!("/r/a.test/v1/widgets/{NAMESPACE}/app");
    for page in [
        &format!("/?ns={NAMESPACE}"),
        "/events?q=login",
        &format!("/r/-/v1/events?ns={NAMESPACE}"),
        &widget,
        &format!("{widget}?tab=yaml"),
        &format!("/r/-/v1/events/{NAMESPACE}/refused?tab=yaml"),
    ] {
        comparison.open(page)?;
        comparison
            .browser
            .wait_text("main", "the login (hidden) was refused")?;
        shows_no_value(comparison)?;
    }
    comparison.browser.click("[data-verb=edit]")?;
    comparison.browser.wait_text("#editor-paint", "involvedObject")?;
    shows_no_value(comparison)
}

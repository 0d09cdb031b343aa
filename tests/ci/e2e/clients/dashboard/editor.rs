//! Creating and editing YAML.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Browser, Namespace};

use super::{Dashboard, MARKUP, PASSWORD, PASSWORD_BASE64};
use crate::has;

const EDITOR: &str = "document.querySelector('#editor-text')";

/// Replaces a part of the editor's text, and waits for the review to show `expected`.
pub fn review(browser: &Browser, old: &str, new: &str, expected: &str) -> Result<()> {
    browser.click("#editor-text")?;
    browser.evaluate(&format!(
        "{EDITOR}.value = {EDITOR}.value.replace(...{})",
        json!([old, new])
    ))?;
    browser.click("#editor-check")?;
    browser.wait_text("#editor:has(#editor-check:enabled) #editor-review", expected)
}

fn save(browser: &Browser, toast: &str) -> Result<()> {
    browser.click("#editor-save")?;
    browser.wait_text("#toast", toast)
}

pub fn create(dashboard: &Dashboard, browser: &Browser, ns: &Namespace) -> Result<()> {
    let text = format!(
        "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: settings}}, dta: {{a: one, b: one, c: '{MARKUP}'}}}}
---
{{apiVersion: v1, kind: Endpoints, metadata: {{name: old}}}}
---
{{apiVersion: v1, kind: Namespace, metadata: {{name: fresh}}}}
---
{{apiVersion: v1, kind: Secret, metadata: {{name: Db, namespace: fresh}}, stringData: {{password: {PASSWORD}}}}}"
    );
    dashboard.open(browser, &format!("/?ns={}", ns.name()))?;
    browser.click("#create")?;
    review(browser, "", &text, "unknown field \"dta\"")?;
    browser.evaluate(&format!("{EDITOR}.dispatchEvent(new Event('input'))"))?;
    browser.wait_text("#editor-numbers", "7")?;
    browser.wait_text("#editor-paint .string", MARKUP)?;
    review(browser, "dta", "data", MARKUP)?;
    browser.wait_text("#editor-review", "deprecated")?;
    browser.wait_text("#editor-review", "Not checked before Namespace fresh exists")?;
    ensure!(
        !ns.kubectl("get configmaps").succeeds()?.contains("settings"),
        "a review wrote"
    );
    // The last object fails, and the second attempt leaves out the others.
    browser.click("#editor-save")?;
    browser.wait_text("#editor-review", "Invalid value")?;
    review(browser, "Db", "db", "Dry run passed")?;
    save(browser, "Created 4 objects")
}

pub fn conflicts(dashboard: &Dashboard, browser: &Browser, ns: &Namespace) -> Result<()> {
    let set = |key: &str, value: &str| {
        ns.kubectl(format!("patch configmap settings -p {}", json!({"data": {key: value}})).as_str())
            .succeeds()
    };
    dashboard.open(browser, &format!("/r/-/v1/configmaps/{}/settings", ns.name()))?;
    browser.click("[data-verb=edit]")?;
    review(browser, "a: one", "a: mine", "Dry run passed")?;
    browser.wait_text(".diff del", "a: one")?;
    set("b", "kept")?;
    // Consent to overwrite one value does not extend to the next.
    for theirs in ["second", "third"] {
        set("a", theirs)?;
        browser.click("#editor-save")?;
        browser.wait_text(".conflict", theirs)?;
    }
    browser.wait_text("#editor-save", "Overwrite")?;
    save(browser, "Saved ConfigMap settings")?;
    has(
        &ns.kubectl("get configmap settings -o yaml").succeeds()?,
        &["a: mine", "b: kept"],
    )?;

    browser.click("[data-verb=edit]")?;
    review(browser, "mine", "precious", "Dry run passed")?;
    ns.kubectl("delete configmap settings").succeeds()?;
    browser.wait_text("main", "Not found")?;
    ns.kubectl("create configmap settings").succeeds()?;
    browser.click("#editor-save")?;
    browser.wait_text("#editor-review", "replaced by another object")?;
    browser.click("#editor-close")?;
    has(
        &browser.evaluate(&format!("{EDITOR}.value"))?.to_string(),
        &["precious"],
    )?;
    browser.click("#editor-close.danger")?;

    dashboard.open(browser, &format!("/r/apps/v1/deployments/{}/web", ns.name()))?;
    browser.click("[data-verb=edit]")?;
    review(browser, "replicas: 2", "replicas: 1", "Dry run passed")?;
    ns.kubectl(r#"patch deployment web --subresource=status -p {"status":{"observedGeneration":1}}"#)
        .succeeds()?;
    save(browser, "Saved Deployment web")?;
    browser.wait_text(".facts", "1/1")
}

pub fn secrets(dashboard: &Dashboard, browser: &Browser, ns: &Namespace) -> Result<()> {
    dashboard.open(browser, "/r/-/v1/secrets/fresh/db")?;
    browser.click("[data-verb=edit]")?;
    review(
        browser,
        "kind:",
        "stringData: {user: (hidden)}\nkind:",
        "is a placeholder",
    )?;
    review(browser, "(hidden)", "admin", "Dry run passed")?;
    let seen = browser
        .evaluate(&format!("document.body.innerHTML + {EDITOR}.value"))?
        .to_string();
    ensure!(!seen.contains(PASSWORD_BASE64), "the browser has the value");
    save(browser, "Saved Secret db")?;
    has(
        &ns.cluster()
            .kubectl("get -n fresh secret db -o yaml")
            .succeeds()?,
        &[PASSWORD_BASE64, "user: YWRtaW4="],
    )
}

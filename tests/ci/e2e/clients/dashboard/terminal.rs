//! The terminal and the logs.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Browser, Namespace, eventually, shell_pod, web_deployment};

use super::{Dashboard, MARKUP, choose};
use crate::{has, same};

// These are WebDriver's key codes.
const UP: &str = "\u{e013}";
const ESCAPE: &str = "\u{e00c}";
const CTRL_C: &str = "\u{e009}c\u{e000}";
const RED: &str = "span[style*=ff7d85]";

pub fn shells(dashboard: &Dashboard, browser: &Browser, ns: &Namespace) -> Result<()> {
    let image = ns.cluster().image("v1")?;
    let mut pod = shell_pod("box", &image, "");
    let containers = [
        ("main", "true"),
        (
            "bash",
            r"printf '#!/bin/sh\necho this is bash; exit 7' >/bin/bash; chmod +x /bin/bash",
        ),
        ("bare", "rm /bin/sh"),
    ];
    pod["spec"]["containers"] = json!(containers.map(|(name, setup)| {
        json!({"name": name, "image": image, "command": ["sh", "-c", format!("{setup}; echo set up; exec sleep 600")]})
    }));
    ns.apply(&[pod])?;
    ns.wait_ready("box")?;
    let keys = |keys: &str, shown: &str| {
        browser.type_into("#terminal-input", keys)?;
        browser.wait_text("#terminal-screen", shown)
    };
    dashboard.open(browser, &format!("/r/-/v1/pods/{}/box", ns.name()))?;
    browser.click("[data-verb=terminal]")?;
    browser.wait_text("#terminal-screen", "#")?;
    keys("echo run $((n += 1))\n", "run 1\n~ #")?;
    keys(&format!("{UP}\n"), "run 2\n~ #")?;
    keys(
        &format!("printf '\\033[31m{MARKUP}\\033[m\\n'; head -n 1 | tr a b\n"),
        &format!("\n{MARKUP}"),
    )?;
    browser.wait_text(RED, MARKUP)?;
    browser.evaluate(
        "(clipboardData => (clipboardData.setData('text/plain', 'a é 日本\\n'),
            document.activeElement.dispatchEvent(new ClipboardEvent('paste', {clipboardData, bubbles: true}))))(new DataTransfer())",
    )?;
    browser.wait_text("#terminal-screen", "b é 日本\n~ #")?;
    keys("vi /tmp/note\n", "- /tmp/note")?;
    keys("iwritten", "I /tmp/note")?;
    keys(ESCAPE, "- /tmp/note")?;
    keys(":wq\n", "run 2")?;
    has(
        &ns.kubectl("exec box -c main -- cat /tmp/note").succeeds()?,
        &["written"],
    )?;
    keys("seq 300\n", "300\n~ #")?;
    browser.wait_text("#terminal-history", "\n99\n100\n")?;
    browser.evaluate("document.querySelector('#terminal-view').style.height = '20lh'")?;
    keys(
        "until busybox stty size | grep -q '^20 '; do sleep 0.1; done; top\n",
        "Load average",
    )?;
    keys(CTRL_C, "~ #")?;
    keys("echo $((6 * 7))nd; sleep 4242\n", "42nd")?;

    dashboard.open(
        browser,
        &format!("/r/-/v1/pods/{}/box?tab=logs&container=*", ns.name()),
    )?;
    eventually("leaving the page ends the shell", || {
        let processes = ns.kubectl("exec box -c main -- ps -o stat,args").succeeds()?;
        let mut alive = processes.lines().filter(|line| !line.starts_with('Z'));
        ensure!(
            !alive.any(|line| line.contains("sh") || line.contains("4242")),
            "{processes}"
        );
        Ok(())
    })?;
    browser.wait_text(".log", "bare set up")?;
    browser.wait_text(".log", "bash set up")?;
    browser.click("[data-verb=terminal]")?;
    choose(browser, "#terminal-container", "bash in box")?;
    browser.wait_text("#terminal-state", "exited with code 7")?;
    browser.wait_text("#terminal-screen", "this is bash")?;
    choose(browser, "#terminal-container", "bare in box")?;
    browser.wait_text("#terminal-state", "neither bash nor sh")
}

pub fn guards(dashboard: &Dashboard) -> Result<()> {
    for (origin, token, status) in [
        (&*dashboard.origin, "wrong", "401 Unauthorized"),
        ("", &dashboard.token, "401 Unauthorized"),
        ("http://127.0.0.1:1", &dashboard.token, "403 Forbidden"),
    ] {
        let headers = [
            "-HConnection: upgrade",
            "-HUpgrade: websocket",
            "-HSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
            &format!("-HSec-WebSocket-Protocol: skiff, token.{token}"),
            &format!("-HOrigin:{origin}"),
        ];
        has(&dashboard.curl("/api/terminal", &headers)?, &[status])?;
    }
    Ok(())
}

pub fn logs(dashboard: &Dashboard, browser: &Browser, ns: &Namespace) -> Result<()> {
    let mut web = web_deployment("web", &ns.cluster().image("v1")?, 1);
    web["spec"]["template"]["spec"]["containers"][0]["command"] =
        json!(["sh", "-c", r"printf '\033[31mhello\033[m\n'; exec serve"]);
    ns.apply(&[web])?;
    dashboard.open(
        browser,
        &format!("/r/apps/v1/deployments/{}/web?tab=logs", ns.name()),
    )?;
    browser.wait_text(RED, "hello")?;
    // The list of an open terminal follows the pods.
    browser.click("[data-verb=terminal]")?;
    for replicas in [3, 2] {
        ns.kubectl(format!("scale deployment web --replicas={replicas}"))
            .succeeds()?;
        eventually("the terminal's list", || {
            let count = "document.querySelectorAll('#terminal-container option:enabled').length";
            same(browser.evaluate(count)?, json!(replicas))
        })?;
    }
    browser.click("#terminal-close")?;
    dashboard.open(
        browser,
        &format!("/r/apps/v1/deployments/{}/web?tab=logs&ns={0}", ns.name()),
    )?;
    browser.wait_text("#log-state", "Following 2 logs")?;
    choose(browser, "[data-param=timestamps]", "Timestamps")?;
    let pods = ns.pods("app=web")?;
    pods.iter()
        .try_for_each(|pod| browser.wait_text(".log", &format!("Z {pod} hello")))?;
    let colours =
        browser.evaluate("[...document.querySelectorAll('.log-pod')].map(e => getComputedStyle(e).color)")?;
    ensure!(colours[0] != colours[1] && colours[2].is_null(), "{colours}");
    browser.click("[data-verb=download]")?;
    has(
        &browser.downloaded("web.log")?,
        &[&pods[0], &pods[1], "Z \x1b[31mhello"],
    )
}

//! Headless Chromium, driven over WebDriver.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{Background, eventually, need, run};

/// The key of an element reference in the WebDriver protocol.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A script that aims and clicks in one browser task. WebDriver's own click takes several, and misses an
/// element that a live update moves in between.
const CLICK: &str = "
    const element = document.querySelector(arguments[0]);
    if (!element?.checkVisibility()) throw new Error('not visible');
    if (element.disabled || element.closest('[aria-busy]')) throw new Error('disabled or loading');
    element.scrollIntoView({block: 'center'});
    const {x, y, width, height} = element.getClientRects()[0];
    if (!element.contains(document.elementFromPoint(x + width / 2, y + height / 2))) throw new Error('covered');
    element.focus();
    element.click();
";

/// A browser that can reach nothing but 127.0.0.1; closed when dropped.
#[derive(Debug)]
pub struct Browser {
    session: String,
    _driver: Background,
    home: TempDir,
}

impl Browser {
    /// Starts Chromium with an empty profile.
    ///
    /// # Errors
    /// [`crate::UnmetNeed`] without `chromium` and `chromedriver`.
    pub fn start() -> Result<Self> {
        let chromium = need("chromium")?;
        let home = tempfile::tempdir()?;
        let mut command = Command::new(need("chromedriver")?);
        command
            .arg("--port=0")
            .env("HOME", home.path())
            .env("TMPDIR", home.path());
        let mut driver = Background::start(&mut command)?;
        let line = driver.line(|line| line.contains("started successfully on port"))?;
        let port = line.trim_end_matches('.').rsplit(' ').next().unwrap_or_default();
        let mut args = vec![
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--disable-component-update",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            "--remote-debugging-pipe",
            "--window-size=1280,900",
        ];
        if rustix::process::geteuid().is_root() {
            args.push("--no-sandbox");
        }
        let options = json!({"goog:chromeOptions": {"binary": chromium, "args": args}});
        let url = format!("http://127.0.0.1:{port}/session");
        let session = call("POST", &url, &json!({"capabilities": {"alwaysMatch": options}}))?;
        Ok(Self {
            session: format!("{url}/{}", session["sessionId"].as_str().context("session id")?),
            _driver: driver,
            home,
        })
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        call("POST", &format!("{}/{path}", self.session), body)
    }

    /// Gives pages the screen of a phone, which is narrower than any window.
    pub fn emulate_phone(&self, width: u32) -> Result<()> {
        let screen = json!({"width": width, "height": 844, "deviceScaleFactor": 1, "mobile": true});
        self.post(
            "goog/cdp/execute",
            &json!({"cmd": "Emulation.setDeviceMetricsOverride", "params": screen}),
        )
        .map(drop)
    }

    /// Waits until a link has opened a second tab, and closes it.
    pub fn close_new_tab(&self) -> Result<()> {
        let window = |method, path| call(method, &format!("{}/window{path}", self.session), &json!({}));
        let own = window("GET", "")?;
        let new = eventually("a second tab", || {
            let all: Vec<Value> = serde_json::from_value(window("GET", "/handles")?)?;
            all.into_iter()
                .find(|handle| *handle != own)
                .context("there is one")
        })?;
        self.post(
            "goog/cdp/execute",
            &json!({"cmd": "Target.closeTarget", "params": {"targetId": new}}),
        )?;
        self.post("window", &json!({"handle": own})).map(drop)
    }

    /// Loads a URL.
    pub fn open(&self, url: &str) -> Result<()> {
        self.post("url", &json!({"url": url})).map(drop)
    }

    /// Returns the value of a JavaScript expression.
    pub fn evaluate(&self, expression: &str) -> Result<Value> {
        self.post(
            "execute/sync",
            &json!({"script": format!("return {expression}"), "args": []}),
        )
    }

    /// Waits until a visible element that matches a CSS selector contains `text`.
    pub fn wait_text(&self, selector: &str, text: &str) -> Result<()> {
        let script = format!(
            "[...document.querySelectorAll({})].filter(e => e.checkVisibility()).map(e => e.innerText).join('\\n')",
            json!(selector)
        );
        eventually(&format!("{selector} shows {text:?}"), || {
            let shown = self.evaluate(&script)?;
            ensure!(
                shown.as_str().is_some_and(|shown| shown.contains(text)),
                "it shows {shown}"
            );
            Ok(())
        })
    }

    /// Waits until an element is visible, enabled and not covered, and clicks it once.
    pub fn click(&self, selector: &str) -> Result<()> {
        let script = json!({"script": CLICK, "args": [selector]});
        eventually(&format!("a click on {selector}"), || {
            self.post("execute/sync", &script)
        })
        .map(drop)
    }

    /// Waits for an element and types into it.
    pub fn type_into(&self, selector: &str, text: &str) -> Result<()> {
        self.post(
            &format!("element/{}/value", self.find(selector)?),
            &json!({"text": text}),
        )
        .map(drop)
    }

    /// Waits for a download, and returns its text.
    pub fn downloaded(&self, name: &str) -> Result<String> {
        let path = self.home.path().join("Downloads").join(name);
        eventually(name, || {
            Some(std::fs::read_to_string(&path)?)
                .filter(|text| !text.is_empty())
                .context("it is empty")
        })
    }

    fn find(&self, selector: &str) -> Result<String> {
        let query = json!({"using": "css selector", "value": selector});
        let element = eventually(selector, || self.post("element", &query))?;
        Ok(element[ELEMENT].as_str().context("element id")?.to_owned())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = call("DELETE", &self.session, &json!({}));
    }
}

fn call(method: &str, url: &str, body: &Value) -> Result<Value> {
    let mut curl = Command::new(need("curl")?);
    curl.args([
        "-sS",
        "--noproxy",
        "*",
        "-X",
        method,
        "--json",
        &body.to_string(),
        url,
    ]);
    let mut answer: Value = serde_json::from_str(&run(&mut curl)?.succeeds()?)?;
    let value = answer["value"].take();
    ensure!(value["error"].is_null(), "WebDriver: {}", value["message"]);
    Ok(value)
}

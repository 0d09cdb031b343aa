//! Replays generated requests, and expects the answers that kube-apiserver 1.34 gave.
//!
//! `tests/compare/differential api --record FILE` writes the requests and answers. The masks are those of
//! `tests/compare/api/server.py`.

use std::{collections::BTreeSet, sync::LazyLock};

use anyhow::{Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use regex::Regex;
use serde_json::{Value, json};
use skiff_formats::json::{list, list_mut, remove, text};

use crate::{
    safety::decodable::ensure_decodable,
    support::{Answer, Client, Cluster},
};

const JSON: &str = "application/json";
const RECORDED: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/golden/kubernetes-1.34.jsonl.gz"
);

static MASKS: LazyLock<Vec<(Regex, String)>> = LazyLock::new(|| {
    let masks: Vec<(String, String)> =
        serde_json::from_str(include_str!("../../../../tests/compare/api/masks.json")).expect("pairs");
    masks
        .into_iter()
        .map(|(pattern, mask)| (Regex::new(&pattern).expect("a pattern"), mask))
        .collect()
});

fn masked(text: &str) -> String {
    MASKS.iter().fold(text.to_owned(), |text, (pattern, mask)| {
        pattern.replace_all(&text, regex::NoExpand(mask)).into_owned()
    })
}

/// Removes what depends on timing from an object.
fn settle(body: &mut Value) {
    if skiff_formats::json::has(body, "spec.matchConstraints") {
        remove(body, "status.observedGeneration");
    }
    list_mut(body, "metadata.managedFields").sort_by_key(|entry| {
        ["operation", "manager", "subresource", "apiVersion"].map(|key| text(entry, key).to_owned())
    });
    list_mut(body, "items").iter_mut().for_each(settle);
    for column in list_mut(body, "columnDefinitions") {
        remove(column, "description");
    }
}

async fn send(client: &Client, request: &Value, last: Bytes) -> Result<Answer> {
    let path = text(request, "path");
    let [kind, accept] = ["type", "accept"].map(|field| request[field].as_str().unwrap_or(JSON));
    let body: Bytes = match request.get("body") {
        None => Bytes::new(),
        Some(body) if body == "echo" => last,
        Some(Value::String(encoded)) => STANDARD.decode(encoded)?.into(),
        Some(body) => {
            let mut body = body.to_string();
            if body.contains("$UID") || body.contains("$RV") {
                let stored = client.get(path.split('?').next().unwrap_or(path)).await?.json();
                body = body
                    .replace("$UID", text(&stored, "metadata.uid"))
                    .replace("$RV", text(&stored, "metadata.resourceVersion"));
            }
            body.into()
        }
    };
    let headers = [
        ("content-type", kind),
        ("accept", accept),
        ("user-agent", "compare"),
    ];
    client.send(text(request, "method"), path, &headers, body).await
}

/// Returns a JSON body in its recorded form.
fn comparable(answer: &Answer) -> Result<Value> {
    let mut body: Value = serde_json::from_str(&masked(std::str::from_utf8(&answer.body)?))?;
    if answer.code < 300 {
        settle(&mut body);
        return Ok(body);
    }
    let causes = list(&body, "details.causes").iter().map(|cause| {
        (
            text(cause, "field"),
            text(cause, "reason").trim_start_matches("FieldValue"),
        )
    });
    Ok(json!({"reason": body["reason"], "causes": causes.collect::<BTreeSet<_>>()}))
}

#[tokio::test]
async fn generated_requests_get_the_answers_of_kubernetes() -> Result<()> {
    let recorded = std::io::read_to_string(flate2::read::GzDecoder::new(std::fs::File::open(RECORDED)?))?;
    ensure!(recorded.lines().count() > 3000);
    let cluster = Cluster::start_with_services("10.96.0.0/16").await?;
    let admin = cluster.admin()?;
    let mut last = Bytes::new();
    for line in recorded.lines() {
        let step: Value = serde_json::from_str(line)?;
        let request = &step["request"];
        let expected = &step["answer"];
        let answer = send(&admin, request, last).await?;
        // The requests that set the server up have no recorded answer.
        ensure!(
            expected.is_null() || expected["code"] == answer.code,
            "{line}\ngot {:?}",
            answer.body
        );
        if let Some(body) = expected.get("body") {
            let got = comparable(&answer)?;
            ensure!(got == *body, "{request}\nexpected {body}\ngot      {got}");
        }
        for warning in list(expected, "warnings") {
            ensure!(
                masked(&answer.warnings()).contains(text(warning, "")),
                "{request}\nlacks {warning}"
            );
        }
        ensure_decodable(&answer.body)?;
        last = answer.body;
    }
    cluster.stop().await;
    Ok(())
}

//! Benchmarks the delivery latency of pod status changes to many watchers of all pods.
//!
//! ```text
//! watchers URL TOKEN NAMESPACE json|protobuf|json-plain|protobuf-plain WATCHERS CHANGES_PER_SECOND SECONDS
//! ```
//! Watchers accept gzip, as Go clients do by default, unless the form is `plain`.
//!
//! Fifty pods are created in the namespace, as `kubectl run` makes them and a kubelet reports them (nothing
//! is padded); then the status of one after the other changes, sent over 25 connections, and a change says
//! when it was sent.
//!
//! A sample of 20 watchers is decrypted and read event by event: each must see every change once, and those
//! of a pod in order. Latency is measured on them, from before a change is sent until the watcher has it. The
//! other watchers have the kernel discard their encrypted bytes, because real ones would read on their own
//! machines, whereas here they share CPUs with the server. The benchmark checks that each receives as many
//! bytes as a sampled watcher, and no more than framing adds, and reports how long after the last change the
//! slowest finished.
//!
//! Prints `watchers EVENTS P50_MS P99_MS LAST_MS RATE EVENT_BYTES
//! SENT_BYTES`, where `RATE` is the achieved changes per second, and `SENT_BYTES` the size of an event on the
//! wire, compressed or not. `tests/bench/store` runs it. The server's certificate is not verified.

mod connection;
mod pods;
mod receive;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant as Due, sleep_until, timeout},
};

use connection::Api;
use pods::Change;
use receive::{Accept, Counted, Form, Sampled, Wanted, count};

/// Watchers that are read and checked.
const SAMPLE: usize = 20;
/// Connections that changes are sent over; divides the number of pods, so that one pod's come from one
/// connection.
const WRITERS: usize = 25;
/// The timeout for the outstanding events after the last change.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, token, namespace, form, watchers, rate, seconds] = &arguments[..] else {
        anyhow::bail!("give URL TOKEN NAMESPACE json|protobuf[-plain] WATCHERS CHANGES_PER_SECOND SECONDS");
    };
    let (name, gzip) = match form.strip_suffix("-plain") {
        Some(name) => (name, false),
        None => (form.as_str(), true),
    };
    let form = match name {
        "json" => Form::Json,
        "protobuf" => Form::Protobuf,
        _ => anyhow::bail!("not a form: {name}"),
    };
    let accept = Accept { form, gzip };
    let watchers: usize = watchers.parse()?;
    let rate: u32 = rate.parse()?;
    let seconds: u32 = seconds.parse()?;
    let changes = (rate * seconds) as usize;
    let api = Api::new(url, token)?;
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let mut connection = api.connect().await?;
    pods::create(&mut connection, &pods).await?;
    let list = connection
        .call("GET", &pods, "application/json", String::new())
        .await?;
    let list: serde_json::Value = serde_json::from_slice(&list)?;
    let version = list["metadata"]["resourceVersion"].as_str().context("a list")?;
    // An overloaded server takes many times `seconds` to accept the changes.
    let path = format!("{pods}?watch=true&resourceVersion={version}&timeoutSeconds=86400");

    let started = Instant::now();
    let sample = SAMPLE.min(watchers);
    let mut sampled = JoinSet::new();
    let mut counted = Vec::new();
    let (tell, wanted) = watch::channel(None);
    for number in 0..watchers {
        // Spread evenly among the others.
        if number * sample / watchers != (number + 1) * sample / watchers {
            sampled.spawn(Sampled::start(&api, &path, accept).await?.read(changes, started));
        } else {
            counted.push(Counted::start(&api, &path, accept).await?);
        }
    }
    let counting = tokio::task::spawn_blocking(move || count(counted, &wanted));
    let (begun, ended) = change(&api, &pods, rate, changes, started).await?;
    let made = (changes - 1) as f64 / (ended - begun).as_secs_f64();

    let mut late = Vec::new();
    let mut wanted = Wanted::default();
    while let Some(seen) = timeout(DRAIN_TIMEOUT, sampled.join_next()).await? {
        let seen = seen??;
        seen.check(changes)?;
        late.extend(seen.late);
        ensure!(
            wanted.plain == 0 || wanted.plain == seen.bytes,
            "watchers saw different events"
        );
        wanted.plain = seen.bytes;
        wanted.packed = wanted.packed.max(seen.packed.unwrap_or_default());
    }
    tell.send_replace(Some(wanted));
    let mut last = Duration::ZERO;
    for count in timeout(DRAIN_TIMEOUT, counting).await??? {
        count.check(wanted)?;
        last = last.max(count.last.saturating_duration_since(ended));
    }
    late.sort_unstable();
    let at = |part: f64| late[((late.len() - 1) as f64 * part) as usize].as_secs_f64() * 1e3;
    println!(
        "watchers {} {:.2} {:.2} {:.2} {made:.1} {} {}",
        changes * watchers,
        at(0.5),
        at(0.99),
        last.as_secs_f64() * 1e3,
        wanted.plain / changes,
        if wanted.packed > 0 {
            wanted.packed
        } else {
            wanted.plain
        } / changes,
    );
    Ok(())
}

/// Makes the changes, each when it is due. Returns when the first and the last one were sent.
async fn change(
    api: &Api,
    pods: &str,
    rate: u32,
    changes: usize,
    started: Instant,
) -> anyhow::Result<(Instant, Instant)> {
    let mut writers = JoinSet::new();
    let begin = Due::now() + Duration::from_millis(200);
    for writer in 0..WRITERS {
        let mut connection = api.connect().await?;
        let pods = pods.to_owned();
        writers.spawn(async move {
            let mut sent = begin.into_std();
            for number in (writer..changes).step_by(WRITERS) {
                sleep_until(begin + Duration::from_secs(1) * number as u32 / rate).await;
                sent = Instant::now();
                let change = Change {
                    number,
                    sent: sent - started,
                };
                change.send(&mut connection, &pods).await?;
            }
            anyhow::Ok(sent)
        });
    }
    let mut last = begin.into_std();
    while let Some(sent) = writers.join_next().await {
        last = last.max(sent??);
    }
    Ok((begin.into_std(), last))
}

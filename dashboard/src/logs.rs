//! Follows and downloads the logs of several containers.

use std::{collections::HashMap, io, time::Duration};

use bytes::Bytes;
use futures::{AsyncBufReadExt as _, AsyncReadExt as _, Stream, StreamExt as _, stream};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc, watch},
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use crate::{
    api::{Api, Failure, url},
    styled::LogStyler,
};

pub const TAIL_LINES: &str = "1000";
/// A line above this length is sent in pieces.
const MAX_LINE_BYTES: u64 = 16 << 10;
const MAX_QUEUED_LINES: usize = 256;
const SELECT_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a log is read after it is deselected. The last lines of a deleted pod may still be on their way.
const LINGER: Duration = Duration::from_secs(2);

/// One container's log.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Source {
    /// The API path of the pod.
    pub path: String,
    pub pod: String,
    pub container: String,
    pub is_previous: bool,
}

/// The state of a container. A log that has ended is opened again when this state changes.
#[derive(Clone, PartialEq)]
pub struct Run {
    pub id: String,
    pub is_running: bool,
}

impl Source {
    fn url(&self, options: &[(&str, &str)]) -> String {
        let previous = if self.is_previous { "true" } else { "" };
        let query = [("container", &*self.container), ("previous", previous)];
        url(
            &format!("{}/log", self.path),
            query.iter().chain(options).copied(),
        )
    }
}

/// Streams log lines as one JSON object each. Calls `select` periodically to learn which logs to follow.
pub fn follow(
    api: Api,
    select: impl Fn() -> Vec<(Source, Run)> + Send + 'static,
) -> impl Stream<Item = String> {
    let (lines, mut queue) = mpsc::channel(MAX_QUEUED_LINES);
    tokio::spawn(async move {
        let mut tasks = JoinSet::new();
        let mut readers = HashMap::<Source, (watch::Sender<Run>, AbortHandle, Instant)>::new();
        while !lines.is_closed() {
            let now = Instant::now();
            for (source, run) in select() {
                let (runs, _, selected) = readers.entry(source.clone()).or_insert_with(|| {
                    let (runs, changes) = watch::channel(run.clone());
                    let reader = Reader {
                        api: api.clone(),
                        source,
                        lines: lines.clone(),
                        sent: None,
                    };
                    (runs, tasks.spawn(reader.run(changes)), now)
                });
                runs.send_replace(run);
                *selected = now;
            }
            for (_, (_, task, _)) in readers.extract_if(|_, (.., selected)| now - *selected > LINGER) {
                task.abort();
            }
            while tasks.try_join_next().is_some() {}
            tokio::time::sleep(SELECT_INTERVAL.max(now.elapsed() * 20)).await;
        }
    });
    stream::poll_fn(move |context| queue.poll_recv(context))
        .ready_chunks(MAX_QUEUED_LINES)
        .map(|lines| lines.concat())
}

struct Reader {
    api: Api,
    source: Source,
    lines: mpsc::Sender<String>,
    /// The time of the last line sent, and its place among the lines of that time.
    sent: Option<(Timestamp, u32)>,
}

impl Reader {
    async fn run(mut self, mut runs: watch::Receiver<Run>) {
        loop {
            let run = runs.borrow().clone();
            let result = self.read().await;
            let may_continue = result.is_err() || (run.is_running && !self.source.is_previous);
            if let Err(failure) = result {
                self.send(json!({"error": failure.to_string()})).await;
            }
            tokio::select! {
                changed = runs.wait_for(|now| *now != run) => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_INTERVAL), if may_continue => {}
            }
        }
    }

    async fn send(&self, mut message: Value) {
        message["pod"] = json!(self.source.pod);
        message["container"] = json!(self.source.container);
        let _ = self.lines.send(format!("{message}\n")).await;
    }

    /// Sends the lines that have not been sent yet, until the log ends.
    async fn read(&mut self) -> Result<(), Failure> {
        let follow = if self.source.is_previous { "" } else { "true" };
        let path = self.source.url(&[
            ("timestamps", "true"),
            ("tailLines", TAIL_LINES),
            ("follow", follow),
        ]);
        let mut log = self.api.stream(&path, "*/*").await?;
        let mut styler = LogStyler::default();
        let mut position = (Timestamp::UNIX_EPOCH, 0);
        let mut line = Vec::new();
        let mut starts_line = true;
        loop {
            let length = (&mut log).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await;
            if length.map_err(|error| Failure::Unreachable(error.to_string()))? == 0 {
                return Ok(());
            }
            let (time, text) = match split_time(&line) {
                Some(split) if starts_line => split,
                _ => (position.0, &line[..]),
            };
            position = if time > position.0 {
                (time, 0)
            } else {
                (position.0, position.1 + 1)
            };
            starts_line = line.ends_with(b"\n");
            // If the length limit cut a character in two, its bytes go into the next piece.
            let rest = text.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
            if self.sent < Some(position) {
                self.sent = Some(position);
                let order = format!("{:.9} {:010}", position.0, position.1);
                self.send(json!({"order": order, "spans": styler.line(&text[..text.len() - rest])}))
                    .await;
            }
            line.drain(..line.len() - rest);
        }
    }
}

fn split_time(line: &[u8]) -> Option<(Timestamp, &[u8])> {
    let space = line.iter().position(|byte| *byte == b' ')?;
    Some((
        str::from_utf8(&line[..space]).ok()?.parse().ok()?,
        &line[space + 1..],
    ))
}

/// Streams whole logs unchanged. If there are several, each gets a heading, and a failure to read it is noted
/// there.
pub async fn download(
    api: Api,
    sources: Vec<Source>,
    timestamps: bool,
) -> Result<stream::BoxStream<'static, io::Result<Bytes>>, Failure> {
    match &sources[..] {
        [] => return Err(Failure::NotFound("there is no log to download".into())),
        [only] => return whole(&api, only, timestamps).await,
        _ => {}
    }
    let text = |text: String| stream::iter([Ok(Bytes::from(text))]).boxed();
    let logs = stream::iter(sources)
        .zip(stream::repeat(api))
        .then(move |(source, api)| async move {
            let log = whole(&api, &source, timestamps).await;
            text(format!("==> {}/{} <==\n", source.pod, source.container))
                .chain(log.unwrap_or_else(|failure| text(format!("cannot read this log: {failure}\n"))))
                .chain(text("\n".into()))
        });
    Ok(logs.flatten().boxed())
}

async fn whole(
    api: &Api,
    source: &Source,
    timestamps: bool,
) -> Result<stream::BoxStream<'static, io::Result<Bytes>>, Failure> {
    let path = source.url(&[("timestamps", &timestamps.to_string())]);
    let chunks = stream::try_unfold(api.stream(&path, "*/*").await?, |mut log| async move {
        let chunk = Bytes::copy_from_slice(log.fill_buf().await?);
        log.consume_unpin(chunk.len());
        Ok((!chunk.is_empty()).then_some((chunk, log)))
    });
    Ok(chunks.boxed())
}

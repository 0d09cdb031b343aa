//! A shell in a container: relays between the browser's WebSocket and an exec session, through an emulated
//! screen.
//!
//! The browser acknowledges each frame before it gets the next, so no frames pile up in a slow tab.

mod backlog;
mod screen;

use std::{pin::pin, time::Duration};

use futures::{FutureExt as _, SinkExt as _, StreamExt as _, channel::mpsc};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::Instant};
use tokio_tungstenite::tungstenite::{
    Message,
    protocol::{Role, WebSocketConfig},
};

use self::{
    backlog::Backlog,
    screen::{Screen, Size},
};
use crate::{
    api::{Api, Failure, PODS, url},
    object::Object as _,
};

type Socket = tokio_tungstenite::WebSocketStream<TokioIo<Upgraded>>;

const MAX_SESSIONS: usize = 8;
const MAX_MESSAGE_BYTES: usize = 2 << 20;
/// Input that the container has not read yet is queued in chunks.
const INPUT_CHUNK_BYTES: usize = 4 << 10;
const MAX_INPUT_CHUNKS: usize = 1024;
/// The most messages that are read between two time slices of the emulator.
const MAX_OUTPUT_MESSAGES: usize = 256;
const FRAME_INTERVAL: Duration = Duration::from_millis(16);
/// A few bytes of output can cause much work, so the emulator runs in slices of this length.
const TIME_SLICE: Duration = Duration::from_millis(5);
const START_TIMEOUT: Duration = Duration::from_secs(10);
const SCRIPT: &str = r#"export TERM=xterm-256color LANG="${LANG:-C.UTF-8}"; command -v bash >/dev/null && exec bash; exec "$0""#;

// The exec protocol has these channels.
const STDIN: u8 = 0;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;

static SESSIONS: Semaphore = Semaphore::const_new(MAX_SESSIONS);

/// The browser's first message.
#[derive(Deserialize)]
struct Start {
    namespace: String,
    pod: String,
    uid: String,
    container: String,
    size: Size,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Command {
    Input(String),
    Resize(Size),
    Drawn,
}

#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("{MAX_SESSIONS} terminals are open already; close one first")]
    TooMany,
    #[error("The container has neither bash nor sh; kubectl debug can add a container that has one")]
    NoShell,
    #[error("The connection to the container was lost")]
    Disconnected,
    #[error("The container does not read its input, so the shell was closed")]
    InputOverflow,
    #[error("The browser left, or sent an invalid message")]
    Browser,
    #[error(transparent)]
    Api(#[from] Failure),
}

/// Serves one session. The node hangs up the shell when the session ends.
pub async fn serve(api: Api, upgrade: OnUpgrade) {
    // The upgrade fails if the browser has left, and then nobody can be told.
    let Ok(upgraded) = upgrade.await else { return };
    let limit = Some(MAX_MESSAGE_BYTES);
    let config = WebSocketConfig::default()
        .max_message_size(limit)
        .max_frame_size(limit);
    let mut browser = Socket::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
    let end = match session(&api, &mut browser).await {
        Ok(code) => json!({"end": format!("The shell exited with code {code}")}),
        Err(error) => json!({"end": error.to_string(), "failed": true}),
    };
    // These writes fail if the browser has left, which ends the session too.
    let _ = send(&mut browser, end).await;
    let _ = browser.close(None).await;
    // Closing with unread input would reset the connection, and could discard the last message.
    let _ = tokio::time::timeout(START_TIMEOUT, browser.count()).await;
}

async fn send(browser: &mut Socket, message: Value) -> Result<(), SessionError> {
    browser
        .send(Message::text(message.to_string()))
        .await
        .or(Err(SessionError::Browser))
}

async fn receive<T: serde::de::DeserializeOwned>(browser: &mut Socket) -> Result<T, SessionError> {
    loop {
        match browser.next().await {
            Some(Ok(Message::Text(text))) => {
                return serde_json::from_str(&text).or(Err(SessionError::Browser));
            }
            Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
            _ => return Err(SessionError::Browser),
        }
    }
}

/// Runs a shell and returns its exit code.
async fn session(api: &Api, browser: &mut Socket) -> Result<String, SessionError> {
    let _permit = SESSIONS.try_acquire().or(Err(SessionError::TooMany))?;
    let start = tokio::time::timeout(START_TIMEOUT, receive(browser)).await;
    let start: Start = start.or(Err(SessionError::Browser))??;
    let pod = PODS.object(&start.namespace, &start.pod);
    api.get_same(&pod, &start.uid).await?;
    for shell in ["sh", "/bin/sh", "bash"] {
        let command = [shell, "-c", SCRIPT, shell].map(|word| ("command", word));
        let streams = ["stdin", "stdout", "tty"].map(|name| (name, "true"));
        let query = command
            .into_iter()
            .chain(streams)
            .chain([("container", &*start.container)]);
        let path = url(&format!("{pod}/exec"), query);
        let outcome = match api.connect(&path).await {
            Ok(exec) => relay(browser, exec.into_stream(), start.size).await,
            Err(failure) => Err(failure.into()),
        };
        match outcome {
            // Runtimes report a missing program only in the text of the message.
            Err(SessionError::Api(Failure::Refused(message)))
                if ["executable file not found", "no such file"]
                    .iter()
                    .any(|words| message.to_lowercase().contains(words)) => {}
            outcome => return outcome,
        }
    }
    Err(SessionError::NoShell)
}

async fn relay(browser: &mut Socket, exec: Socket, size: Size) -> Result<String, SessionError> {
    let (sink, exec) = exec.split();
    let mut exec = exec.ready_chunks(MAX_OUTPUT_MESSAGES);
    let (mut queue, queued) = mpsc::channel(MAX_INPUT_CHUNKS);
    let mut writer = pin!(queued.map(Ok).forward(sink).fuse());
    let mut write = |channel: u8, text: String| {
        for chunk in text.as_bytes().chunks(INPUT_CHUNK_BYTES) {
            let sent = queue.try_send(Message::binary([&[channel], chunk].concat()));
            if sent.is_err_and(|error| error.is_full()) {
                return Err(SessionError::InputOverflow);
            }
        }
        Ok(())
    };
    let dimensions =
        |size: Size| json!({"Height": size.bounded()[0], "Width": size.bounded()[1]}).to_string();
    write(RESIZE, dimensions(size))?;

    let mut screen = Screen::new(size);
    let mut output = Backlog::default();
    let mut end = None;
    let mut has_changed = false;
    let mut is_drawn = true;
    let mut next_frame = Instant::now();
    let outcome = loop {
        if let Some(outcome) = end.take_if(|_| output.is_empty()) {
            break outcome;
        }
        tokio::select! {
                    // A failed write is ignored, because the reader still receives the reason.
                    _ = &mut writer => {}
                    command = receive(browser) => match command? {
                        Command::Input(text) => write(STDIN, text)?,
                        Command::Resize(size) => {
                            screen.resize(size);
                            write(RESIZE, dimensions(size))?;
                            has_changed = true;
                        }
                        Command::Drawn => is_drawn = true,
                    },
                    messages = exec.next(), if end.is_none() => {
                        if messages.is_none() {
                            end = Some(Err(SessionError::Disconnected));
                        }
                        for message in messages.into_iter().flatten().flatten().filter(Message::is_binary) {
                            match &*message.into_data() {
                                [] | [_] => {}
                                // The session ends also if its status is not JSON.
                                [STATUS, status @ ..] => end = Some(exit_code(&serde_json::from_slice(status).unwrap_or_default())),
                                [_, data @ ..] => output.push(data),
                            }
                        }
                    }
                    () = tokio::task::yield_now(), if !output.is_empty() => {
                        let started = Instant::now();
                        let mut answers = String::new();
                        while !output.is_empty() && started.elapsed() < TIME_SLICE {
                            answers += &screen.write(&output.pop());
                        }
                        write(STDIN, answers)?;
                        has_changed = true;
                    }
                    () = tokio::time::sleep_until(next_frame), if has_changed && is_drawn => {
                        let started = Instant::now();
                        send(browser, json!(screen.frame())).await?;
                        // A flood gets fewer frames, so that it is over sooner.
                        next_frame = Instant::now() + (started.elapsed() * 3).clamp(FRAME_INTERVAL, FRAME_INTERVAL * 60);
                        has_changed = false;
        is_drawn = false;
                    }
                }
    };
    if has_changed {
        send(browser, json!(screen.frame())).await?;
    }
    outcome
}

fn exit_code(status: &Value) -> Result<String, SessionError> {
    match status
        .items("details.causes")
        .iter()
        .find(|cause| cause["reason"] == "ExitCode")
    {
        Some(cause) => Ok(cause.text("message").into()),
        None if status["status"] == "Success" => Ok("0".into()),
        None => Err(Failure::Refused(status.text("message").into()).into()),
    }
}

//! The access log: one line of JSON for each request. A thread writes the lines, so a slow disk loses lines
//! instead of delaying requests.

use std::{
    fs,
    io::{self, Write as _},
    net::{IpAddr, SocketAddr},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    time::Instant,
};

use http::{header, request::Parts};
use jiff::Timestamp;
use serde::Serialize;
use tracing::warn;

const MAX_QUEUED: usize = 4096;
const MAX_FIELD_BYTES: usize = 1024;
/// The size at which the log is renamed to `NAME.1`, replacing the previous one.
const MAX_FILE_BYTES: u64 = 64 << 20;

#[derive(Clone)]
pub(crate) struct AccessLog {
    lines: mpsc::SyncSender<Vec<u8>>,
    pub lost: Arc<AtomicU64>,
}

impl AccessLog {
    pub fn start(path: PathBuf) -> io::Result<Self> {
        let (lines, queue) = mpsc::sync_channel::<Vec<u8>>(MAX_QUEUED);
        let log = Self {
            lines,
            lost: Arc::default(),
        };
        let lost = Arc::clone(&log.lost);
        std::thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || {
                let mut file = open(&path);
                let mut is_failing = false;
                for first in &queue {
                    let batch: Vec<_> = [first]
                        .into_iter()
                        .chain(queue.try_iter().take(MAX_QUEUED))
                        .collect();
                    // Another agent or logrotate may have renamed the log. A draining agent cannot open
                    // files, so it keeps the open one.
                    file = open(&path).or_else(|error| file.ok().filter(has_room).ok_or(error));
                    let outcome = file
                        .as_mut()
                        .map_err(|error| error.kind().into())
                        .and_then(|file| file.write_all(&batch.concat()));
                    if let Err(error) = &outcome {
                        lost.fetch_add(batch.len() as u64, Relaxed);
                        if !is_failing {
                            warn!(%error, path = %path.display(), "cannot write the access log");
                        }
                    }
                    is_failing = outcome.is_err();
                }
            })?;
        Ok(log)
    }
}

fn has_room(file: &fs::File) -> bool {
    file.metadata().is_ok_and(|file| file.len() < MAX_FILE_BYTES)
}

/// Opens the log, rotating it first if it is full.
fn open(path: &Path) -> io::Result<fs::File> {
    // A log that cannot be inspected is not rotated, and the open reports the cause.
    if fs::metadata(path).is_ok_and(|file| file.len() >= MAX_FILE_BYTES) {
        fs::rename(path, path.with_added_extension("1"))?;
    }
    fs::File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
}

/// A line of the access log, written on drop. The query is left out, because queries carry tokens.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Entry {
    time: Timestamp,
    pub client: IpAddr,
    #[serde(flatten)]
    request: Option<RequestFields>,
    /// `None` if the client left before the response.
    pub status: Option<u16>,
    pub bytes: u64,
    seconds: f64,
    pub route: Option<String>,
    pub service: Option<String>,
    pub endpoint: Option<SocketAddr>,
    #[serde(skip)]
    started: Instant,
    #[serde(skip)]
    log: AccessLog,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RequestFields {
    method: String,
    host: Option<String>,
    path: String,
    protocol: String,
    user_agent: Option<String>,
}

impl Entry {
    pub fn new(log: &AccessLog, client: IpAddr) -> Box<Self> {
        Box::new(Self {
            time: Timestamp::now(),
            client,
            request: None,
            status: None,
            bytes: 0,
            seconds: 0.0,
            route: None,
            service: None,
            endpoint: None,
            started: Instant::now(),
            log: log.clone(),
        })
    }

    pub fn from_request(log: &AccessLog, client: IpAddr, head: &Parts) -> Box<Self> {
        let text =
            |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_FIELD_BYTES)]).into_owned();
        let field = |name| head.headers.get(name).map(|value| text(value.as_bytes()));
        let authority = head
            .uri
            .authority()
            .map(|authority| authority.as_str().as_bytes());
        let authority = authority.or_else(|| Some(head.headers.get(header::HOST)?.as_bytes()));
        let mut entry = Self::new(log, client);
        entry.request = Some(RequestFields {
            method: text(head.method.as_str().as_bytes()),
            host: authority.map(|authority| text(without_user(authority))),
            path: text(head.uri.path().as_bytes()),
            protocol: format!("{:?}", head.version),
            user_agent: field(header::USER_AGENT),
        });
        entry
    }
}

/// Removes `user:password@` from an authority.
fn without_user(authority: &[u8]) -> &[u8] {
    authority.rsplit(|byte| *byte == b'@').next().unwrap_or_default()
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.seconds = self.started.elapsed().as_micros() as f64 / 1e6;
        let line = serde_json::to_string(self).map(|json| (json + "\n").into_bytes());
        if !line.is_ok_and(|line| self.log.lines.try_send(line).is_ok()) {
            self.log.lost.fetch_add(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_set_aside() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("access.log");
        fs::File::create(&path).unwrap().set_len(MAX_FILE_BYTES).unwrap();
        open(&path).unwrap().write_all(b"line\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"line\n");
        assert_eq!(
            fs::metadata(folder.path().join("access.log.1")).unwrap().len(),
            MAX_FILE_BYTES
        );
    }
}

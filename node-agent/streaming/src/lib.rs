//! Logs, exec, attach and port-forward of the node. The main path starts at `run` in `tunnel.rs`; `serve` in
//! `server/mod.rs` handles each stream.
//!
//! A node needs no inbound port. The agent dials the API server (`GET /skiff/v1/nodes/{name}/tunnel`,
//! `Upgrade: skiff-tunnel/1`, its client certificate) and, after the 101, both sides speak yamux over that
//! connection: the API server opens streams, each carries one HTTP/1.1 connection with the server as the
//! client and this crate as the server. Paths are the kubelet's: `/containerLogs/{ns}/{pod}/{container}`,
//! `/exec/{ns}/{pod}/{container}`, `/attach/{ns}/{pod}/{container}`, `/portForward/{ns}/{pod}`, `/healthz`,
//! `/pods`, `/metrics`, `/metrics/resource`, `/metrics/cadvisor`, `/stats/summary`, `/services`, `/ingress`,
//! `/packets/{node}` (`Upgrade: skiff-packets/1`), `/transfers[/{node}]` ([`transfer`]).
//! The API server has authorised the request and passes upgrade handshakes through as they came, so
//! WebSocket (`v5.channel.k8s.io` … `channel.k8s.io`, base64 forms, `v2.portforward.k8s.io`) and SPDY/3.1 end
//! here.

mod input;
mod logs;
pub mod monitoring;
mod portforward;
mod query;
mod remote;
mod response;
mod server;
mod spdy;
pub mod transfer;
pub mod tunnel;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// A request the node can't serve; becomes a `Status` with this code.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct NodeError {
    /// HTTP code: 404 no such pod or container, 400 container not running, 500 …
    pub code: u16,
    /// Text.
    pub message: String,
}

/// The command and streams of an exec or attach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecRequest {
    /// argv; empty for attach.
    pub command: Vec<String>,
    /// Which streams the client wants.
    pub stdin: bool,
    /// See `stdin`.
    pub stdout: bool,
    /// See `stdin`; with a terminal there is no separate stderr.
    pub stderr: bool,
    /// Allocate a terminal.
    pub tty: bool,
}

/// A running exec or an attachment: our ends of its streams.
pub struct Session {
    /// Write end of stdin.
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Read end of stdout, or of the terminal.
    pub stdout: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Read end of stderr.
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Control of the process.
    pub control: Box<dyn SessionControl>,
}

/// Control of a session.
pub trait SessionControl: Send + Sync {
    /// Sets the terminal's size in characters.
    fn resize(&self, columns: u16, rows: u16);
    /// Waits for the end: the exit code (128 + signal number when killed).
    fn wait(&self) -> BoxFuture<'_, Result<i32, NodeError>>;
    /// The client went away: hang up.
    fn close(&self);
}

/// The log files of one instance of a container.
pub struct LogFiles {
    /// The current log file; rotated ones are beside it with a suffix (`.1` is the youngest).
    pub path: PathBuf,
    /// Resolves when that instance stops writing, which ends a follow. `None` if it has already stopped.
    pub stopped: Option<BoxFuture<'static, ()>>,
    /// The format of the lines.
    pub format: LogFormat,
}

/// The format of a log file.
#[derive(Clone)]
pub enum LogFormat {
    /// The CRI format: `<RFC 3339 nano> stdout|stderr F|P <text>`.
    Container,
    /// The log of a server or an agent, which is rotated by a copy and a truncation. Only the lines that the
    /// filter accepts are served.
    Process(LineFilter),
}

/// Tells whether a line of a log is wanted.
pub type LineFilter = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The pod address that a connection goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// 127.0.0.1 in the pod's network namespace, for `kubectl port-forward`.
    Loopback,
    /// The pod's IP address, for the API server's proxies, webhooks and APIServices.
    PodIp {
        /// Whether to use the IPv6 address of a pod that has both.
        prefers_ipv6: bool,
    },
}

/// The operations that this crate needs from the agent.
pub trait Node: Send + Sync + 'static {
    /// Admits a log reader in this namespace. The reader keeps the returned guard while the files are open.
    fn admit_log(&self, _ns: &str) -> Result<Box<dyn Send>, NodeError> {
        Ok(Box::new(()))
    }
    /// The log of a container, or with `previous` of its last terminated instance.
    fn logs<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        container: &'a str,
        previous: bool,
    ) -> BoxFuture<'a, Result<LogFiles, NodeError>>;
    /// Starts a command in a container.
    fn exec<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        container: &'a str,
        request: ExecRequest,
    ) -> BoxFuture<'a, Result<Session, NodeError>>;
    /// Attaches to the container's main process.
    fn attach<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        container: &'a str,
        request: ExecRequest,
    ) -> BoxFuture<'a, Result<Session, NodeError>>;
    /// Connects to a port of a pod.
    fn dial<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        to: Destination,
        port: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Duplex>, NodeError>>;
    /// Carries packets of the node `from`, whose UDP does not get through, until the stream ends.
    ///
    /// # Errors
    /// 404 when that node is not known here.
    fn packets<'a>(&'a self, from: &'a str, stream: Box<dyn Duplex>) -> BoxFuture<'a, Result<(), NodeError>>;
    /// Serves a transfer stream to its end.
    fn transfer(&self, from: transfer::Caller, stream: Box<dyn Duplex>) -> BoxFuture<'_, ()>;
    /// `/pods` as JSON (a PodList).
    fn pods(&self) -> BoxFuture<'_, Result<serde_json::Value, NodeError>>;
    /// Returns `/listeners` as JSON: the listening TCP addresses of the pods of one namespace or of all, by
    /// pod UID.
    fn listeners<'a>(&'a self, ns: Option<&'a str>) -> BoxFuture<'a, Result<serde_json::Value, NodeError>>;
    /// `/metrics` in Prometheus text format.
    fn metrics(&self) -> BoxFuture<'_, String>;
    /// Returns `/metrics/probes` in Prometheus text format.
    fn probe_metrics(&self) -> String;
    /// Returns `/configz` as JSON.
    fn configuration(&self) -> String;
    /// The resource usage of the node and its pods.
    fn usage(&self, format: monitoring::UsageFormat) -> BoxFuture<'_, Result<String, NodeError>>;
    /// The listeners and routes of the built-in Ingress.
    fn ingress(&self) -> BoxFuture<'_, serde_json::Value>;
    /// Returns the proxy's counters for each port of each Service, for display.
    fn services(&self) -> BoxFuture<'_, serde_json::Value>;
    /// Returns the activity of the Services with these UIDs. Each UID comes with the withdrawal to wait for,
    /// if any.
    fn activity(&self, asked: BTreeMap<String, Option<String>>) -> BoxFuture<'_, serde_json::Value>;
}

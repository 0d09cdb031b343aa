use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;
use crate::{ExecRequest, LogFiles, Session};

/// A node that must not be asked for anything.
struct Untouched;

impl Node for Untouched {
    fn logs<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
        _: bool,
    ) -> BoxFuture<'a, Result<LogFiles, NodeError>> {
        Box::pin(async move { unreachable!("logs") })
    }

    fn exec<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
        _: ExecRequest,
    ) -> BoxFuture<'a, Result<Session, NodeError>> {
        Box::pin(async move { unreachable!("exec") })
    }

    fn attach<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
        _: ExecRequest,
    ) -> BoxFuture<'a, Result<Session, NodeError>> {
        Box::pin(async move { unreachable!("attach") })
    }

    fn dial<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: crate::Destination,
        _: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Duplex>, NodeError>> {
        Box::pin(async move { unreachable!("dial") })
    }

    fn transfer(&self, _: Caller, _: Box<dyn Duplex>) -> BoxFuture<'_, ()> {
        Box::pin(async move { unreachable!("transfer") })
    }

    fn packets<'a>(&'a self, _: &'a str, _: Box<dyn Duplex>) -> BoxFuture<'a, Result<(), NodeError>> {
        Box::pin(async move { unreachable!("packets") })
    }

    fn pods(&self) -> BoxFuture<'_, Result<serde_json::Value, NodeError>> {
        Box::pin(async move { unreachable!("pods") })
    }

    fn listeners<'a>(&'a self, _: Option<&'a str>) -> BoxFuture<'a, Result<serde_json::Value, NodeError>> {
        Box::pin(async move { unreachable!("listeners") })
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(async move { unreachable!("metrics") })
    }

    fn probe_metrics(&self) -> String {
        unreachable!("probe_metrics")
    }

    fn configuration(&self) -> String {
        unreachable!("configuration")
    }

    fn usage(&self, _: crate::monitoring::UsageFormat) -> BoxFuture<'_, Result<String, NodeError>> {
        Box::pin(async move { unreachable!("usage") })
    }

    fn ingress(&self) -> BoxFuture<'_, serde_json::Value> {
        Box::pin(async move { unreachable!("ingress") })
    }

    fn services(&self) -> BoxFuture<'_, serde_json::Value> {
        Box::pin(async move { unreachable!("services") })
    }

    fn activity(
        &self,
        _: std::collections::BTreeMap<String, Option<String>>,
    ) -> BoxFuture<'_, serde_json::Value> {
        Box::pin(async move { unreachable!("activity") })
    }
}

#[tokio::test]
async fn nothing_runs_for_a_request_that_is_not_a_whole_handshake() {
    let websocket = "connection: upgrade\r\nupgrade: websocket\r\n";
    for (path, headers, expected) in [
        ("/exec/ns/p/c?command=sh", "", "400"),
        ("/exec/ns/p/c?command=sh", websocket, "400"),
        ("/attach/ns/p/c", "", "400"),
        ("/exec&/ns/p/c?command=sh", "", "404"),
        ("/packets&/n2", "", "404"),
    ] {
        let (mut client, ours) = duplex(4096);
        let serving = tokio::spawn(serve(TokioIo::new(ours), Arc::new(Untouched)));
        let request = format!("GET {path} HTTP/1.1\r\nhost: node\r\n{headers}\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = [0; 12];
        client.read_exact(&mut answer).await.unwrap();
        let expected = format!("HTTP/1.1 {expected}");
        assert_eq!(str::from_utf8(&answer), Ok(&*expected), "{path}");
        drop(client);
        serving.await.unwrap();
    }
}

#[tokio::test]
async fn checkpoints_and_the_logs_of_the_host_are_refused() {
    for line in [
        "POST /checkpoint/ns/p/c",
        "GET /logs/",
        "GET /logs/?query=kubelet",
    ] {
        let (mut client, ours) = duplex(4096);
        let serving = tokio::spawn(serve(TokioIo::new(ours), Arc::new(Untouched)));
        let request = format!("{line} HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
        assert!(answer.contains("the node does not serve"), "{answer}");
        serving.await.unwrap();
    }
}

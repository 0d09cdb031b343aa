//! Leaving the listeners to another process.

use futures::FutureExt as _;
use tokio::io::AsyncWriteExt as _;

use crate::{
    backends::{Backend, until_closed},
    fixture::*,
};

#[tokio::test]
async fn a_drain_closes_a_connection_only_after_telling_its_client() {
    const REQUEST: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[backend.address]);
    let mut http1 = fixture.send(REQUEST).await;
    let mut http2 = fixture.client(true).await;
    assert_has(&read_head(&mut http1).await, &["200", "!close"]);
    assert_eq!(http2.fetch(request("GET")).await.0, 200);

    fixture.proxy.detach();
    drop(fixture.server);
    let mut drain = Box::pin(fixture.proxy.drain());
    assert!((&mut drain).now_or_never().is_none());
    eventually(|| http2.is_closed()).await;
    http1.write_all(REQUEST.as_bytes()).await.unwrap();
    assert_has(&until_closed(&mut http1).await, &["200", "Connection: close"]);
    soon(drain).await;
}

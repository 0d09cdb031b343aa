//! The timeouts, sizes and retries of a rule.

use std::time::Duration;

use http::{Response, StatusCode};
use skiff_ingress::{Limits, Retry};
use tokio::io::AsyncWriteExt as _;

use crate::{
    backends::{Backend, Scripted, until_closed},
    fixture::*,
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

#[tokio::test]
async fn grpc_and_rules_with_their_own_timeout_outwait_the_default() {
    let slow = Backend::start(|_| async {
        tokio::time::sleep(2 * SHORT).await;
        Response::new(text(""))
    })
    .await;
    let fixture = Fixture::with(&[slow.address], |config| config.timeouts.response_header = SHORT);
    assert_eq!(
        fixture
            .client(true)
            .await
            .fetch(request("POST").header("content-type", "application/grpc"))
            .await
            .0,
        200
    );
    for limits in [
        Limits {
            read: Some(100 * SHORT),
            ..Limits::default()
        },
        Limits {
            request: Some(Duration::ZERO),
            ..Limits::default()
        },
    ] {
        fixture.set_rule(|rule| rule.limits = limits);
        assert_eq!(fixture.get("a", "/").await.0, 200);
    }
}

#[tokio::test]
async fn a_timeout_ends_the_wait_for_headers_and_for_a_body() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let limit = Some(5 * SHORT);
    for limits in [
        Limits {
            read: limit,
            ..Limits::default()
        },
        Limits {
            attempt: limit,
            ..Limits::default()
        },
    ] {
        fixture.set_rule(|rule| rule.limits = limits);
        let mut unanswered = fixture.send(GET).await;
        let _silent = backend.next().await;
        let mut client = fixture.send(GET).await;
        let (mut server, _) = backend.next().await;
        server
            .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
            .await
            .unwrap();
        assert!(until_closed(&mut client).await.ends_with("1\r\na\r\n"));
        assert_has(&read_head(&mut unanswered).await, &["504"]);
    }
}

#[tokio::test]
async fn a_large_body_is_refused_whether_or_not_it_is_announced() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    fixture.set_rule(|rule| rule.limits.body_size = Some(3));
    for rest in [
        "Expect: 100-continue\r\nContent-Length: 4\r\n\r\n",
        "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n",
    ] {
        let mut client = fixture
            .send(&format!("PUT / HTTP/1.1\r\nHost: a\r\n{rest}"))
            .await;
        assert_has(&read_head(&mut client).await, &["413"]);
    }
}

#[tokio::test]
async fn listed_statuses_are_retried_a_limited_number_of_times() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    fixture.set_rule(|rule| {
        rule.retry = Some(Retry {
            codes: vec![StatusCode::BAD_GATEWAY],
            attempts: 1,
            backoff: Duration::ZERO,
        })
    });
    for statuses in [&[502, 200][..], &[502, 502], &[500]] {
        let mut client = fixture.send(GET).await;
        for status in statuses {
            backend
                .next()
                .await
                .0
                .write_all(format!("HTTP/1.0 {status} X\r\n\r\n").as_bytes())
                .await
                .unwrap();
        }
        assert_has(
            &read_head(&mut client).await,
            &[&format!("{} x", statuses[statuses.len() - 1])],
        );
    }
}

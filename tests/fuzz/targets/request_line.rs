//! The Ingress's encoder of request targets: the input as a client's bytes, and as the parts of well-formed
//! requests. The first byte is the size of the client's writes, and the second that of hyper's buffer.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[expect(dead_code, reason = "the scanner uses only the test for title case")]
#[path = "../../../netns-proxy/ingress/src/headers.rs"]
mod headers;
#[path = "../../../netns-proxy/ingress/src/downstream/request_line.rs"]
mod request_line;

/// Stands in for the Ingress's module, which `headers` names.
mod refusal {
    pub enum Refusal {
        Loop,
    }
}

use std::{
    collections::VecDeque,
    io,
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use request_line::Escaping;
use tokio::io::{AsyncRead, ReadBuf};

/// Stands in for the Ingress's `Client`, from which `request_line` learns the length of a body.
struct Client {
    activity: Mutex<Activity>,
}

/// Reports the same body length for every request.
struct Activity {
    body_length: Option<u64>,
    title_case_request: u64,
}

impl Activity {
    fn body_length(&self, _request: u64) -> Option<u64> {
        self.body_length
    }
}

/// A socket on which no read joins two of the client's writes.
struct Socket<'a>(VecDeque<&'a [u8]>);

impl AsyncRead for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(write) = self.0.pop_front() {
            let (read, rest) = write.split_at(write.len().min(buf.remaining()));
            buf.put_slice(read);
            if !rest.is_empty() {
                self.0.push_front(rest);
            }
        }
        Poll::Ready(Ok(()))
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    let [write_size, buffer_size, data @ ..] = data else {
        return;
    };
    let write_size = usize::from(*write_size) + 1;
    let buffer_size = usize::from(*buffer_size) + 1;

    // Without the length of a body, only the first target can be found.
    let received = receive(data.chunks(write_size), buffer_size, None);
    let target = first_target(data);
    for offset in encoded_offsets(data, &received) {
        assert!(
            target.contains(&offset),
            "byte {offset} is not in the first target"
        );
    }

    check_requests(data, write_size, buffer_size);
}

/// Sends one request three times. The first line of `data` is its target, the second the value of a header,
/// and the rest its body.
fn check_requests(data: &[u8], write_size: usize, buffer_size: usize) {
    let mut parts = data.splitn(3, |byte| *byte == b'\n');
    let mut target = parts.next().unwrap_or_default().to_vec();
    target.retain(|byte| *byte != b' ' && !byte.is_ascii_control());
    let header = parts.next().unwrap_or_default();
    let body = parts.next().unwrap_or_default();
    let request = [
        b"PUT /",
        &target[..],
        b" HTTP/1.1\r\nA: ",
        header,
        b"\r\n\r\n",
        body,
    ]
    .concat();
    let target = first_target(&request);
    let body_length = Some(body.len() as u64);
    let sent = request.repeat(3);

    // This client waits for each response, so hyper must accept each of its targets.
    let writes = (0..3).flat_map(|_| request.chunks(write_size));
    let in_turn = receive(writes, buffer_size, body_length);
    let mut rest = &in_turn[..];
    for _ in 0..3 {
        let found = first_target(rest);
        let text = str::from_utf8(&rest[found.clone()]).expect("a target is not UTF-8");
        assert!(text.parse::<http::Uri>().is_ok(), "hyper refuses {text:?}");
        rest = &rest[found.end + request.len() - target.end..];
    }
    assert_eq!(rest, b"");

    // Whether or not the client pipelines its requests, no header and no body may change.
    let pipelined = receive(sent.chunks(write_size), buffer_size, body_length);
    for received in [in_turn, pipelined] {
        for offset in encoded_offsets(&sent, &received) {
            assert!(
                target.contains(&(offset % request.len())),
                "byte {offset} is in no target"
            );
        }
    }
}

/// Returns what hyper reads after these writes of a client.
fn receive<'a>(
    writes: impl Iterator<Item = &'a [u8]>,
    buffer_size: usize,
    body_length: Option<u64>,
) -> Vec<u8> {
    let activity = Mutex::new(Activity {
        body_length,
        title_case_request: 0,
    });
    let mut stream = Escaping::new(Socket(writes.collect()), Arc::new(Client { activity }));
    let mut context = Context::from_waker(Waker::noop());
    let mut buffer = vec![0; buffer_size];
    let mut received = Vec::new();
    loop {
        let mut buffer = ReadBuf::new(&mut buffer);
        let result = Pin::new(&mut stream).poll_read(&mut context, &mut buffer);
        assert!(matches!(result, Poll::Ready(Ok(()))));
        if buffer.filled().is_empty() {
            return received;
        }
        received.extend(buffer.filled());
    }
}

/// Returns the range from the first space to the next space or line feed.
fn first_target(bytes: &[u8]) -> Range<usize> {
    let start = memchr::memchr(b' ', bytes).map_or(bytes.len(), |space| space + 1);
    let length = memchr::memchr2(b' ', b'\n', &bytes[start..]).unwrap_or(bytes.len() - start);
    start..start + length
}

/// Returns the offsets of the bytes of `sent` that arrived percent-encoded. Panics on any other difference,
/// and on the encoding of a byte that hyper accepts everywhere.
fn encoded_offsets(sent: &[u8], mut received: &[u8]) -> Vec<usize> {
    let mut offsets = Vec::new();
    for (offset, byte) in sent.iter().enumerate() {
        if let Some(rest) = received.strip_prefix(&[*byte]) {
            received = rest;
            continue;
        }
        assert!(
            !byte.is_ascii() || b"<>`\"".contains(byte),
            "byte {offset} has changed"
        );
        let encoded = format!("%{byte:02X}");
        received = received
            .strip_prefix(encoded.as_bytes())
            .expect("a byte is lost or changed");
        offsets.push(offset);
    }
    assert_eq!(received, b"");
    offsets
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}

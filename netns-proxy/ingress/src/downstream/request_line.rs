//! Percent-encodes the characters of a request target that clients send and hyper refuses, such as the quotes
//! in `?q={job="x"}`, and bytes that are not UTF-8.
//!
//! Only a request line may be changed. The scanner finds the end of each head itself, and learns the length
//! of the body from hyper, so the two cannot disagree. Where the next request line is unknown (chunks,
//! upgrades, pipelining, HTTP/2), scanning stops for good.
//!
//! The scanner also notes the heads whose header names are all in title case. Those need no record of their
//! case, which hyper would consult for each header that it writes.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use percent_encoding::percent_encode_byte;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Client;
use crate::headers::starts_with_title_case_name;

/// Where in a request the next byte is.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Position {
    /// In the method, or in the empty lines that may come before it.
    Method,
    Path,
    Query,
    /// In a line of the head, after the request target.
    Line,
    LineStart,
    /// This many bytes after a head whose body length has not been asked for.
    AfterHead(u64),
    /// This many bytes before the end of a body.
    Body(u64),
    Unknown,
}

impl Position {
    /// Advances over the bytes of one read, and returns the offsets of those to encode. Clears
    /// `is_title_case` at a header name that has another case, or that the read holds only in part.
    fn scan(
        &mut self,
        bytes: &[u8],
        is_title_case: &mut bool,
        body_length: impl FnOnce() -> Option<u64>,
    ) -> Vec<usize> {
        if let Self::AfterHead(seen) = *self {
            *self = body_length()
                .and_then(|length| length.checked_sub(seen))
                .map_or(Self::Unknown, Self::Body);
        }
        let mut refused = Vec::new();
        let mut at = 0;
        while let Some(byte) = bytes.get(at) {
            let left = bytes.len() - at;
            let step;
            (*self, step) = match (*self, byte) {
                (Self::Unknown, _) => break,
                (Self::AfterHead(_), _) => (Self::AfterHead(left as u64), left),
                (Self::Body(length), _) => match length.checked_sub(left as u64) {
                    Some(rest) => (Self::Body(rest), left),
                    None => (Self::Method, length as usize),
                },
                (Self::Line, _) => memchr::memchr(b'\n', &bytes[at..])
                    .map_or((Self::Line, left), |end| (Self::LineStart, end + 1)),
                (Self::LineStart, b'\n') => (Self::AfterHead(0), 1),
                (Self::LineStart, b'\r') => (Self::LineStart, 1),
                (Self::LineStart, _) => {
                    *is_title_case = *is_title_case && starts_with_title_case_name(&bytes[at..]);
                    (Self::Line, 0)
                }
                (Self::Path | Self::Query, b' ' | b'\n') => (Self::Line, 0),
                (Self::Method, b' ') => (Self::Path, 1),
                (Self::Path, b'?') => (Self::Query, 1),
                (Self::Path, b'<' | b'>' | b'`') | (Self::Query, b'<' | b'>' | b'"') => {
                    refused.push(at);
                    (*self, 1)
                }
                // Both parts of a character that two reads share are encoded.
                (Self::Path | Self::Query, 0x80..=0xff) => {
                    let length = character_length(&bytes[at..]);
                    if length.is_none() {
                        refused.push(at);
                    }
                    (*self, length.unwrap_or(1))
                }
                (Self::Method | Self::Path | Self::Query, _) => (*self, 1),
            };
            at += step;
        }
        refused
    }
}

/// Returns the length of the UTF-8 character that `bytes` start with, if they start with a whole one.
fn character_length(bytes: &[u8]) -> Option<usize> {
    (1..=bytes.len().min(4)).find(|length| std::str::from_utf8(&bytes[..*length]).is_ok())
}

fn encode(bytes: &[u8], offsets: &[usize]) -> Vec<u8> {
    let mut encoded = Vec::new();
    let mut start = 0;
    for &offset in offsets {
        encoded.extend(&bytes[start..offset]);
        encoded.extend(percent_encode_byte(bytes[offset]).bytes());
        start = offset + 1;
    }
    encoded.extend(&bytes[start..]);
    encoded
}

/// A client's plaintext stream.
pub(super) struct Escaping<T> {
    stream: T,
    client: Arc<Client>,
    position: Position,
    /// The number of heads whose body length has been asked for.
    heads: u64,
    /// Whether all header names so far have been in title case.
    is_title_case: bool,
    /// Encoded bytes that hyper has not read yet.
    pending: Bytes,
    has_written: bool,
}

impl<T> Escaping<T> {
    pub fn new(stream: T, client: Arc<Client>) -> Self {
        Self {
            stream,
            client,
            position: Position::Method,
            heads: 0,
            is_title_case: true,
            pending: Bytes::new(),
            has_written: false,
        }
    }

    /// Whether a response has been started.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Puts back the bytes that were read last. They are not scanned again.
    pub fn unread(&mut self, bytes: &[u8]) {
        self.pending = [bytes, &self.pending].concat().into();
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Escaping<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.pending.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
            let new = &buf.filled()[before..];
            let refused = this.position.scan(new, &mut this.is_title_case, || {
                this.heads += 1;
                this.client.activity.lock().body_length(this.heads)
            });
            if this.is_title_case && matches!(this.position, Position::AfterHead(_)) {
                this.client.activity.lock().title_case_request = this.heads + 1;
            }
            if refused.is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.pending = encode(new, &refused).into();
            buf.set_filled(before);
        }
        buf.put_slice(&this.pending.split_to(buf.remaining().min(this.pending.len())));
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Escaping<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.has_written = true;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.has_written = true;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_a_target_that_are_not_utf_8_are_encoded() {
        let request = b"GET /\xe9/\xe2\x82\xac?\xfc=\xc3 HTTP/1.1\r\nA: \xe9\r\n\r\n";
        let passed = |size: usize| -> Vec<u8> {
            let mut position = Position::Method;
            request
                .chunks(size)
                .flat_map(|read| encode(read, &position.scan(read, &mut true, || None)))
                .collect()
        };
        assert_eq!(
            passed(request.len()),
            b"GET /%E9/\xe2\x82\xac?%FC=%C3 HTTP/1.1\r\nA: \xe9\r\n\r\n"
        );
        for size in [1, 8, 9] {
            assert_eq!(
                passed(size),
                b"GET /%E9/%E2%82%AC?%FC=%C3 HTTP/1.1\r\nA: \xe9\r\n\r\n",
                "{size}"
            );
        }
    }

    #[test]
    fn only_targets_change_wherever_reads_end() {
        let body = "\r\n\r\nGET /?\" HTTP/1.1\n\n";
        let request = format!("\r\nPUT /`?\" HTTP/1.1\r\nA: /<?\"\n\r\n{body}");
        let encoded = request.replace("/`?\"", "/%60?%22");
        for size in 1..=request.len() {
            for (length, second) in [(Some(body.len() as u64), &encoded), (None, &request)] {
                let mut position = Position::Method;
                let reads = request.as_bytes().chunks(size);
                let passed = reads
                    .clone()
                    .chain(reads)
                    .flat_map(|read| encode(read, &position.scan(read, &mut true, || length)));
                assert_eq!(
                    String::from_utf8(passed.collect()).unwrap(),
                    format!("{encoded}{second}"),
                    "{size}"
                );
            }
        }
    }
}

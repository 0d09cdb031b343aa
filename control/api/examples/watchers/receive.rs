//! The watchers: a sample that is read and checked event by event, and those whose bytes are only counted.

use std::{
    io::{self, Write as _},
    mem::MaybeUninit,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use bytes::BytesMut;
use flate2::write::GzDecoder;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
};

use crate::{
    connection::Api,
    pods::{Change, PODS},
};

/// `MSG_TRUNC` of tcp(7): discards received data instead of copying it.
const MSG_TRUNC: i32 = 0x20;
/// The most bytes to discard in one call.
const DISCARD_BYTES: usize = 256 << 10;
/// The polling interval of the connections.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long to keep polling after everything has arrived.
const LINGER: Duration = Duration::from_millis(300);
/// The size of a socket's receive buffer, which holds the data of one polling interval at the highest rate.
const RECEIVE_BUFFER: usize = 200 << 10;

/// The form of events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Json,
    Protobuf,
}

/// The representation that a watcher requests.
#[derive(Clone, Copy)]
pub struct Accept {
    pub form: Form,
    /// Whether the watcher accepts gzip, as Go clients do by default.
    pub gzip: bool,
}

impl Accept {
    fn kind(self) -> &'static str {
        match self.form {
            Form::Json => "application/json",
            Form::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        }
    }

    fn encoding(self) -> &'static str {
        if self.gzip { "gzip" } else { "identity" }
    }
}

impl Form {
    /// The length of the first event in `bytes`, if it is whole.
    fn event(self, bytes: &[u8]) -> Option<usize> {
        let length = match self {
            Self::Json => memchr::memchr(b'\n', bytes)? + 1,
            Self::Protobuf => 4 + u32::from_be_bytes(*bytes.first_chunk()?) as usize,
        };
        (length <= bytes.len()).then_some(length)
    }
}

/// The observations of a sampled watcher.
#[derive(Default)]
pub struct Seen {
    /// Numbers of the changes, as they came.
    pub order: Vec<usize>,
    pub late: Vec<Duration>,
    /// Bytes of the events.
    pub bytes: usize,
    /// The compressed bytes, if gzip was used.
    pub packed: Option<usize>,
}

impl Seen {
    /// Checks that each of `changes` arrived once, and those of a pod in order.
    pub fn check(&self, changes: usize) -> anyhow::Result<()> {
        let mut next: Vec<usize> = (0..PODS).collect();
        for &number in &self.order {
            let pod = number % PODS;
            ensure!(
                next[pod] == number,
                "change {number} came where {} was due",
                next[pod]
            );
            next[pod] += PODS;
        }
        ensure!(
            self.order.len() == changes,
            "{} of {changes} changes came",
            self.order.len()
        );
        Ok(())
    }
}

/// A watcher whose events are decrypted, parsed and noted.
pub struct Sampled {
    body: Incoming,
    form: Form,
    gzip: bool,
    _connection: crate::connection::Connection,
}

impl Sampled {
    pub async fn start(api: &Api, path: &str, accept: Accept) -> anyhow::Result<Self> {
        let mut connection = api.connect().await?;
        let response = connection.watch(path, accept.kind(), accept.encoding()).await?;
        Ok(Self {
            gzip: response
                .headers()
                .get("content-encoding")
                .is_some_and(|value| value == "gzip"),
            body: response.into_body(),
            form: accept.form,
            _connection: connection,
        })
    }

    /// Reads until all changes have come.
    pub async fn read(mut self, changes: usize, started: Instant) -> anyhow::Result<Seen> {
        let mut seen = Seen::default();
        let mut rest = BytesMut::new();
        let mut decoder = GzDecoder::new(Vec::new());
        while seen.order.len() < changes {
            let frame = self.body.frame().await.context("the watch ended")??;
            let Ok(mut bytes) = frame.into_data() else {
                continue;
            };
            if self.gzip {
                *seen.packed.get_or_insert_default() += bytes.len();
                decoder.write_all(&bytes)?;
                decoder.flush()?;
                bytes = std::mem::take(decoder.get_mut()).into();
            }
            let now = started.elapsed();
            seen.bytes += bytes.len();
            rest.extend_from_slice(&bytes);
            while let Some(length) = self.form.event(&rest) {
                let change = Change::parse(&rest.split_to(length))?;
                seen.order.push(change.number);
                seen.late.push(now.saturating_sub(change.sent));
            }
        }
        Ok(seen)
    }
}

/// A watcher whose bytes are counted as they arrive, encrypted: the kernel drops them.
pub struct Counted {
    stream: std::net::TcpStream,
    gzip: bool,
}

impl Counted {
    pub async fn start(api: &Api, path: &str, accept: Accept) -> anyhow::Result<Self> {
        let mut tls = api.tls().await?;
        SockRef::from(tls.get_ref().0).set_recv_buffer_size(RECEIVE_BUFFER)?;
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\naccept: {}\r\naccept-encoding: {}\r\n\r\n",
            api.token,
            accept.kind(),
            accept.encoding()
        );
        tls.write_all(request.as_bytes()).await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(tls.read_u8().await?);
        }
        let head = String::from_utf8(head)?.to_lowercase();
        ensure!(head.starts_with("http/1.1 200 "), "{head}");
        Ok(Self {
            stream: tls.into_inner().0.into_std()?,
            gzip: head.contains("\r\ncontent-encoding: gzip\r\n"),
        })
    }
}

/// The bytes that a counted watcher received, and the time of the last.
pub struct Count {
    bytes: usize,
    gzip: bool,
    pub last: Instant,
}

/// How many bytes a watcher gets for all changes.
#[derive(Clone, Copy, Default)]
pub struct Wanted {
    pub plain: usize,
    /// The compressed size. It is approximate, because watchers differ in which events are compressed
    /// together.
    pub packed: usize,
}

impl Count {
    fn is_complete(&self, wanted: Wanted) -> bool {
        if self.gzip {
            self.bytes >= wanted.packed - wanted.packed / 10
        } else {
            self.bytes >= wanted.plain
        }
    }

    /// Checks that nothing arrived twice. TLS records and chunk framing add a few percent.
    pub fn check(&self, wanted: Wanted) -> anyhow::Result<()> {
        let wanted = if self.gzip {
            wanted.packed + wanted.packed / 10
        } else {
            wanted.plain
        };
        ensure!(
            self.bytes < wanted + wanted / 10 + (64 << 10),
            "{} bytes came for {wanted}",
            self.bytes
        );
        Ok(())
    }
}

/// Polls all connections until each has received `wanted` bytes, once that is known, and a moment longer,
/// because duplicates would follow at once. Nothing blocks on a connection, so the server's sends cause no
/// wakeups.
pub fn count(watchers: Vec<Counted>, wanted: &watch::Receiver<Option<Wanted>>) -> anyhow::Result<Vec<Count>> {
    let now = Instant::now();
    let count = |watcher: &Counted| Count {
        bytes: 0,
        gzip: watcher.gzip,
        last: now,
    };
    let mut counts: Vec<Count> = watchers.iter().map(count).collect();
    let mut complete_since = None;
    while complete_since.is_none_or(|since: Instant| since.elapsed() < LINGER) {
        for (watcher, count) in watchers.iter().zip(&mut counts) {
            let dropped = watcher.drop_what_came()?;
            if dropped > 0 {
                count.bytes += dropped;
                count.last = Instant::now();
            }
        }
        let complete = wanted
            .borrow()
            .is_some_and(|wanted| counts.iter().all(|count| count.is_complete(wanted)));
        if complete {
            complete_since.get_or_insert_with(Instant::now);
        } else {
            ensure!(
                wanted.has_changed().is_ok() || wanted.borrow().is_some(),
                "nobody will say how much"
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(counts)
}

impl Counted {
    fn drop_what_came(&self) -> anyhow::Result<usize> {
        let room: &mut [MaybeUninit<u8>] = &mut [MaybeUninit::uninit(); DISCARD_BYTES];
        let mut dropped = 0;
        loop {
            match SockRef::from(&self.stream).recv_with_flags(room, MSG_TRUNC) {
                Ok(0) => anyhow::bail!("a watch ended"),
                Ok(now) => dropped += now,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(dropped),
                Err(error) => return Err(error.into()),
            }
            if dropped % DISCARD_BYTES != 0 {
                // A short read means that the socket is drained.
                return Ok(dropped);
            }
        }
    }
}

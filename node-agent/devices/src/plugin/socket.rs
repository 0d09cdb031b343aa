//! `kubelet.sock`: a gRPC server with one unary method, whose response is empty. Source: RFC 9113 and
//! RFC 7541.
//!
//! Many plugins, NVIDIA's among them, send the socket's path as `:authority`, for which hyper resets the
//! stream. With one method no request header matters, so this server decodes none.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    os::{fd::AsRawFd as _, unix::fs::FileTypeExt as _},
    path::Path,
};

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustix::fs::{Mode, OFlags};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
};

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size limit of a frame, and of all unfinished requests together.
const MAX_BYTES: usize = 16384;
const MAX_CALLS: usize = 100;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// Removes the sockets in `dir`, which tells plugins to register again, and listens there. Blocks.
pub(super) fn listen(dir: &Path) -> io::Result<UnixListener> {
    // The directory is opened without following links, because pods can replace it with one.
    let dir = rustix::fs::open(
        dir,
        OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let short = format!("/proc/self/fd/{}", dir.as_raw_fd());
    // A socket that stays only keeps its plugin from registering again, or fails the bind below.
    for entry in fs::read_dir(&short)?.flatten().collect::<Vec<_>>() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            let _ = fs::remove_file(entry.path());
        }
    }
    UnixListener::bind(format!("{short}/kubelet.sock"))
}

/// The server's side of one connection.
pub(super) struct Server {
    stream: UnixStream,
    /// Unfinished requests by stream ID.
    bodies: BTreeMap<u32, Vec<u8>>,
}

impl Server {
    pub async fn greet(stream: UnixStream) -> io::Result<Self> {
        let mut server = Self {
            stream,
            bodies: BTreeMap::new(),
        };
        server.send(SETTINGS, 0, 0, &[]).await?;
        let mut preface = [0; PREFACE.len()];
        server.stream.read_exact(&mut preface).await?;
        if preface != *PREFACE {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(server)
    }

    /// Returns the stream ID and the message of the next request.
    pub async fn next_call(&mut self) -> io::Result<(u32, Vec<u8>)> {
        loop {
            let head = self.stream.read_u32().await?;
            let length = head >> 8;
            let kind = head as u8;
            let flags = self.stream.read_u8().await?;
            let id = self.stream.read_u32().await? & (u32::MAX >> 1);
            let buffered: usize = self.bodies.values().map(Vec::len).sum();
            if buffered + length as usize > MAX_BYTES || self.bodies.len() > MAX_CALLS {
                return Err(ErrorKind::InvalidData.into());
            }
            let mut payload = vec![0; length as usize];
            self.stream.read_exact(&mut payload).await?;
            match kind {
                SETTINGS if flags & ACK == 0 => self.send(SETTINGS, ACK, 0, &[]).await?,
                PING if flags & ACK == 0 => self.send(PING, ACK, 0, &payload).await?,
                RST_STREAM => {
                    self.bodies.remove(&id);
                }
                DATA if length > 0 => {
                    self.send(WINDOW_UPDATE, 0, 0, &length.to_be_bytes()).await?;
                    let data = match flags & PADDED {
                        0 => Some(&payload[..]),
                        _ => payload.get(1..payload.len().saturating_sub(payload[0].into())),
                    };
                    self.bodies
                        .entry(id)
                        .or_default()
                        .extend(data.ok_or(ErrorKind::InvalidData)?);
                }
                _ => {}
            }
            if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
                // A flag for compression and the length precede the message.
                return match self.bodies.remove(&id).as_deref() {
                    Some([0, _, _, _, _, message @ ..]) => Ok((id, message.to_vec())),
                    _ => Err(ErrorKind::InvalidData.into()),
                };
            }
        }
    }

    pub async fn respond(&mut self, id: u32, error: Option<&str>) -> io::Result<()> {
        let headers = encode(&[(":status", "200"), ("content-type", "application/grpc")]);
        self.send(HEADERS, END_HEADERS, id, &headers).await?;
        let trailers = match error {
            None => {
                self.send(DATA, 0, id, &[0; 5]).await?;
                encode(&[("grpc-status", "0")])
            }
            Some(error) => {
                let message =
                    utf8_percent_encode(&error[..error.floor_char_boundary(1024)], ESCAPED).to_string();
                encode(&[("grpc-status", "2"), ("grpc-message", &message)])
            }
        };
        self.send(HEADERS, END_HEADERS | END_STREAM, id, &trailers).await
    }

    async fn send(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) -> io::Result<()> {
        let length = (payload.len() as u32).to_be_bytes();
        self.stream
            .write_all(&[&length[1..], &[kind, flags], &id.to_be_bytes(), payload].concat())
            .await
    }
}

/// Encodes headers as literals without indexing.
fn encode(headers: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name, value] {
            block.push(text.len().min(127) as u8);
            if let Some(rest) = text.len().checked_sub(127) {
                prost::encoding::encode_varint(rest as u64, &mut block);
            }
            block.extend(text.as_bytes());
        }
    }
    block
}

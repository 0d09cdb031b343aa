//! A registry that serves one OCI layout, and counts the bytes that it sends.
//!
//! The repository `private` needs a login. `forged` needs none and has the same manifest, but no layers.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use anyhow::{Context, Result};
use serde_json::Value;
use skiff_tests::Host;

/// A blob of this size is the lower layer.
const LARGE_BYTES: usize = 100_000;

pub struct CountingRegistry {
    pub address: SocketAddr,
    pub state: Arc<State>,
    listener: TcpListener,
}

#[derive(Default)]
pub struct State {
    layout: PathBuf,
    pub digest: String,
    /// The bytes of the image.
    pub size: usize,
    pub sent: AtomicUsize,
    /// The number of HEAD requests that were granted.
    pub heads: AtomicUsize,
    stalls: bool,
    /// The client whose download has stopped halfway.
    pub stalled: OnceLock<IpAddr>,
}

impl CountingRegistry {
    /// Starts the registry. With `stalls`, the first download of the lower layer stops halfway.
    pub fn start(host: &Host, layout: &str, stalls: bool) -> Result<Self> {
        let mut state = State {
            layout: layout.into(),
            stalls,
            ..State::default()
        };
        let index: Value = serde_json::from_slice(&fs::read(state.layout.join("index.json"))?)?;
        let top = &index["manifests"][0];
        state.digest = top["digest"].as_str().context("a digest")?.into();
        let manifest: Value = serde_json::from_slice(&state.blob(&state.digest)?)?;
        let blobs = manifest["layers"]
            .as_array()
            .context("layers")?
            .iter()
            .chain([top, &manifest["config"]]);
        state.size = blobs.filter_map(|blob| blob["size"].as_u64()).sum::<u64>() as usize;
        let state = Arc::new(state);
        let listener = host.inside(|| TcpListener::bind((host.address(), 0)))?;
        let shared = state.clone();
        let accepting = listener.try_clone()?;
        thread::spawn(move || {
            while let Ok((stream, _)) = accepting.accept() {
                let state = shared.clone();
                thread::spawn(move || state.serve(stream));
            }
        });
        Ok(Self {
            address: listener.local_addr()?,
            state,
            listener,
        })
    }
}

impl Drop for CountingRegistry {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

impl State {
    fn blob(&self, digest: &str) -> Result<Vec<u8>> {
        Ok(fs::read(
            self.layout.join("blobs").join(digest.replace(':', "/")),
        )?)
    }

    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        let mut reader = BufReader::new(&stream);
        anyhow::ensure!(
            reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase),
            "a TLS handshake"
        );
        let head: Vec<_> = reader
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .collect();
        let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
        let [method, _, "v2", repository, _, name, ..] = head[0].split([' ', '/']).collect::<Vec<_>>()[..]
        else {
            anyhow::bail!("an unknown path");
        };
        let digest = if name == "v1" { &self.digest } else { name };
        let blob = self.blob(digest)?;
        let start = header("range: bytes=").map_or(Ok(0), |range| range.trim_end_matches('-').parse())?;
        let (status, body) = match repository {
            "private" if header("authorization: ").is_none() => {
                ("401 No\r\nWWW-Authenticate: Basic realm=\"r\"".into(), &[][..])
            }
            "forged" if blob[0] != b'{' => ("404 No".into(), &[][..]),
            _ if start > 0 => (
                format!(
                    "206 OK\r\nContent-Range: bytes {start}-{}/{}",
                    blob.len() - 1,
                    blob.len()
                ),
                &blob[start..],
            ),
            _ => (format!("200 OK\r\nDocker-Content-Digest: {digest}"), &blob[..]),
        };
        write!(
            stream,
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )?;
        if method == "GET" {
            let stalls =
                self.stalls && body.len() > LARGE_BYTES && self.stalled.set(stream.peer_addr()?.ip()).is_ok();
            let body = &body[..if stalls { blob.len() / 2 } else { body.len() }];
            self.sent.fetch_add(body.len(), SeqCst);
            stream.write_all(body)?;
        } else if status.starts_with("200") {
            self.heads.fetch_add(1, SeqCst);
        }
        stream.read_to_end(&mut Vec::new())?;
        Ok(())
    }
}

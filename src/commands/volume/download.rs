//! Gets the archive of a volume from its node's agent, which pauses the volume's pods for it.

use std::{
    io::{self, Cursor, ErrorKind, Read, Write},
    os::unix::net::UnixStream,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail};
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Api, Client, ResourceExt as _, client::Body};
use serde_json::Value;
use skiff_node_agent::volumes::{END_MARKER, Info, is_discarded};
use skiff_protocol::{
    names::local_volume::NODE_LABEL,
    volume::export::{self, Frame},
};
use tokio::{runtime::Runtime, time::timeout};

use crate::{
    choice::{self, Choice},
    executor,
    output::{error_chain, printable},
    paths::Paths,
};

/// The longest silence of an agent or a server. An agent that works sends a frame each second.
const SILENCE_LIMIT: Duration = Duration::from_secs(60);

/// The end of a download.
pub enum Outcome {
    /// The archive has the files of one instant.
    Complete,
    /// The archive has its end marker, but lacks the data that the warnings have named.
    Incomplete,
    /// Pods may have written while the files were read, for this reason. The archive still lacks its
    /// [`END_MARKER`].
    Inconsistent(String),
    /// The node lacks the volume's files, and nothing was written.
    Missing,
}

/// Copies an archive from a stream of frames to `out`, and prints its warnings.
fn receive(mut stream: impl Read, out: &mut impl Write) -> Result<Outcome> {
    loop {
        match Frame::read(&mut stream).context("the node's agent has stopped sending the files")? {
            Frame::Data(data) => out.write_all(&data)?,
            Frame::Warning(text) => eprintln!("skiff: warning: {}", printable(&text)),
            Frame::Complete => return end(out).map(|()| Outcome::Complete),
            Frame::Incomplete => return end(out).map(|()| Outcome::Incomplete),
            Frame::Inconsistent(reason) => return Ok(Outcome::Inconsistent(printable(&reason))),
            Frame::Missing => return Ok(Outcome::Missing),
            Frame::Failed(reason) => bail!("{}", printable(&reason)),
        }
    }
}

fn end(out: &mut impl Write) -> Result<()> {
    out.write_all(&END_MARKER)?;
    Ok(out.flush()?)
}

/// A connection to an agent on this machine.
pub struct LocalAgent(UnixStream);

impl LocalAgent {
    /// Connects to the agent of a node. Returns `None` if it is stopped, or is of release 0.5.0 or earlier.
    pub fn connect(node: &Paths) -> Result<Option<Self>> {
        let socket = node.run.join("agent").join(export::SOCKET);
        match UnixStream::connect(&socket) {
            Ok(stream) => Ok(Some(Self(stream))),
            // No agent can listen on a path that is too long.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::ConnectionRefused | ErrorKind::InvalidInput
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(error).with_context(|| format!("connect to {socket:?}")),
        }
    }

    /// Writes the archive of a volume to `out`.
    pub fn download(mut self, volume: &str, out: &mut impl Write) -> Result<Outcome> {
        self.0.set_read_timeout(Some(SILENCE_LIMIT))?;
        writeln!(self.0, "{volume}").context("ask the agent for the files")?;
        receive(self.0, out)
    }
}

/// The administrator's way to the agents on other machines, through a server.
pub struct RemoteAgents {
    client: Client,
    runtime: Runtime,
}

impl RemoteAgents {
    pub fn connect(choice: &Choice) -> Result<Self> {
        let runtime = executor::local_runtime()?;
        let client = runtime.block_on(async {
            let servers = choice.servers(choice::Client::Administration).await?;
            anyhow::Ok(servers.connect().await?.client())
        })?;
        Ok(Self { client, runtime })
    }

    fn wait<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        Ok(self
            .runtime
            .block_on(async { timeout(SILENCE_LIMIT, work).await })?)
    }

    fn get(&self, path: &str) -> Result<ResponseReader<'_>> {
        let request = Request::get(path).body(Body::empty())?;
        let response = self.wait(self.client.send(request))?;
        let (head, body) = response
            .map_err(|error| anyhow!("no server answers: {}", error_chain(&error.into())))?
            .into_parts();
        let reader = ResponseReader {
            agents: self,
            body,
            chunk: Cursor::default(),
        };
        match head.status {
            StatusCode::OK => Ok(reader),
            StatusCode::NOT_IMPLEMENTED => bail!("its agent is of an earlier release; upgrade it"),
            status => {
                // A server's refusal is a Status, and an agent's is a string. The code stands in for any
                // other.
                let body: Value = serde_json::from_reader(reader).unwrap_or_default();
                let message = body.as_str().or(body["message"].as_str());
                bail!("{}", printable(message.unwrap_or(status.as_str())))
            }
        }
    }

    /// Returns the description of a volume, if the node has its files.
    pub fn describe(&self, node: &str, volume: &str) -> Result<Option<Info>> {
        let body = self.get(&export::description_path(node, volume))?;
        serde_json::from_reader(body).context("read the volume's description")
    }

    /// Writes the archive of a volume to `out`.
    pub fn download(&self, node: &str, volume: &str, out: &mut impl Write) -> Result<Outcome> {
        receive(self.get(&export::archive_path(node, volume))?, out)
    }

    /// Returns the node that stores a volume now; `None` if the volume's data has been deleted on purpose.
    pub fn owner(&self, volume: &str) -> Result<Option<String>> {
        let api = Api::<PersistentVolume>::all(self.client.clone());
        match self
            .wait(api.get_opt(volume))?
            .context("read the PersistentVolume")?
        {
            Some(object) if !is_discarded(&object) => {
                let node = object.labels().get(NODE_LABEL);
                Ok(Some(node.context("the PersistentVolume names no node")?.clone()))
            }
            _ => Ok(None),
        }
    }
}

/// The body of a response, as a blocking stream.
struct ResponseReader<'a> {
    agents: &'a RemoteAgents,
    body: Body,
    chunk: Cursor<Bytes>,
}

impl Read for ResponseReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let Some(frame) = self.agents.wait(self.body.frame())? else {
                return Ok(0);
            };
            self.chunk = Cursor::new(frame.map_err(io::Error::other)?.into_data().unwrap_or_default());
        }
        self.chunk.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_one_instant_get_an_end_marker() {
        let data = Frame::Data(vec![1; 512]).encode();
        for (last, length, is_ok) in [
            (Frame::Complete.encode(), 512 + END_MARKER.len(), true),
            (Frame::Incomplete.encode(), 512 + END_MARKER.len(), true),
            (Frame::Inconsistent("busy".into()).encode(), 512, true),
            (Frame::Failed("broken".into()).encode(), 512, false),
            (Vec::new(), 512, false),
        ] {
            let mut out = Vec::new();
            let received = receive(data.chain(&last[..]), &mut out);
            assert_eq!((out.len(), received.is_ok()), (length, is_ok));
        }
    }
}

//! Carries requests about images from the programs in a node to a process on the machine.
//!
//! Each `docker exec` starts a broker, and its command inherits a socket to it. So the node's files, which
//! pods can read, hold no credential. A request is one message, with a pipe for the answer and perhaps an
//! archive. The broker ends when the last process in the node has closed the socket.

use std::{
    io::{self, IoSlice, IoSliceMut, Read as _},
    mem::MaybeUninit,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

use anyhow::{Context as _, Result, anyhow};
use rustix::{
    net::{
        AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
    },
    process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open},
};

use super::store::{self, Image, Request};
use crate::{
    kind::{child, cluster::Cluster},
    output::error_chain,
    topology::NodeId,
};

/// The environment variable with the number of the socket.
pub const VARIABLE: &str = "SKIFF_IMAGES_FD";
const MAX_REQUEST_BYTES: usize = 4096;

/// Starts a broker, and returns the socket for the command.
pub fn start(cluster: &Cluster, node: NodeId) -> Result<OwnedFd> {
    let (own, commands) = socketpair(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        SocketFlags::CLOEXEC,
        None,
    )?;
    child::fork(&[own.as_fd()], || {
        // A caller that reads this process's output to its end must not wait for a command in the background.
        let null = child::null()?;
        child::redirect([null.as_fd(); 3])?;
        serve(own.as_fd(), cluster, node).map(|()| 0)
    })?;
    Ok(commands)
}

/// Answers one request at a time, each in a process of its own, which may enter the agent's namespaces.
fn serve(socket: BorrowedFd<'_>, cluster: &Cluster, node: NodeId) -> Result<()> {
    loop {
        let mut text = [0; MAX_REQUEST_BYTES];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let parts = &mut [IoSliceMut::new(&mut text)];
        let length = recvmsg(socket, parts, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
        let Some(RecvAncillaryMessage::ScmRights(files)) = control.drain().next() else {
            return Ok(());
        };
        let files = Vec::from_iter(files);
        let files = Vec::from_iter(files.iter().map(|file| file.as_fd()));
        let worker = child::fork(&files, || {
            let pipe = files.first().context("the request has no pipe")?;
            let request = serde_json::from_slice(&text[..length]).context("read the request");
            let answer =
                request.and_then(|request| store::answer(cluster, node, &request, files.get(1).copied()));
            let pipe = io::BufWriter::new(std::fs::File::from(pipe.try_clone_to_owned()?));
            serde_json::to_writer(pipe, &answer.map_err(|error| error_chain(&error)))?;
            Ok(0)
        })?;
        worker.wait()?;
    }
}

/// Sends a request from within a node, and returns the images that it is about.
pub fn ask(request: &Request, archive: Option<BorrowedFd<'_>>) -> Result<Vec<Image>> {
    const REMEDY: &str = "reach the node's images: this works only in a command of `docker exec`, which has \
                          kept its environment and its open files";
    let socket = inherited_socket().context(REMEDY)?;
    let (mut answers, pipe) = io::pipe()?;
    let files = Vec::from_iter([pipe.as_fd()].into_iter().chain(archive));
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    let text = serde_json::to_vec(request)?;
    sendmsg(socket, &[IoSlice::new(&text)], &mut control, SendFlags::NOSIGNAL).context(REMEDY)?;
    drop(pipe);
    let mut answer = Vec::new();
    answers.read_to_end(&mut answer)?;
    let answer: Result<Vec<Image>, String> =
        serde_json::from_slice(&answer).context("`docker exec` has ended")?;
    answer.map_err(|message| anyhow!(message))
}

fn inherited_socket() -> Result<OwnedFd> {
    let number = std::env::var(VARIABLE)?.parse()?;
    // This is the safe way to own a descriptor of which only the number is known.
    let own = pidfd_open(getpid(), PidfdFlags::empty())?;
    Ok(pidfd_getfd(own, number, PidfdGetfdFlags::empty())?)
}

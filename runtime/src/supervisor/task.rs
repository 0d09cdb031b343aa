//! One container: its streams, its log, and its attached clients.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsFd, OwnedFd},
};

use rustix::{
    event::epoll::EventFlags,
    fs::{Gid, Uid},
};
use skiff_sys::process::Child;

use super::{
    ContainerState, Streams,
    log::Log,
    output::{Channel, Read, Sink, Stream, pipe, pump},
    protocol::StreamKinds,
    server::{Poll, Source},
};
use crate::{
    cgroup::Cgroup,
    container::{Stdio, schedule::Domain},
    error::invalid,
    seccomp::Filter,
};

pub(super) struct Task {
    pub state: ContainerState,
    pub start_time: u64,
    pub child: Option<Child>,
    /// Set until it is started.
    pub gate: Option<OwnedFd>,
    /// Whether the container was told to start at once, and so does not wait at the gate.
    pub started_at_once: bool,
    pub cgroup: Option<Cgroup>,
    /// Set until the exit, if only this namespace identifies the container's processes.
    pub mount_namespace: Option<OwnedFd>,
    pub seccomp: Option<Filter>,
    /// Name of its session keyring, for exec.
    pub keyring: String,
    /// For exec.
    pub domain: Domain,
    /// For hooks and for exec.
    pub spec_hooks: Option<Box<oci_spec::runtime::Hooks>>,
    pub annotations: Option<std::collections::HashMap<String, String>>,
    pub terminal: bool,
    /// The terminal's slave, which is held until the container exits. Otherwise the output would end when a
    /// program such as systemd closes its streams, and `/dev/console` could never be opened again.
    pub console: Option<OwnedFd>,
    pub streams: Vec<(u64, Stream)>,
    pub stdin: Option<OwnedFd>,
    pub stdin_once: bool,
    pub log: Option<Log>,
    pub sinks: Vec<Sink>,
    /// Input sockets of attached terminal clients, by epoll token.
    pub inputs: BTreeMap<u64, OwnedFd>,
    /// Input that the terminal has not accepted yet.
    pub typed: Vec<u8>,
}

impl Task {
    pub fn read(&mut self, poll: &mut Poll, token: u64, buffer: &mut [u8], rounds: usize) {
        let Some(at) = self.streams.iter().position(|(t, _)| *t == token) else {
            return;
        };
        let known: Vec<u64> = self.sinks.iter().map(|s| s.token).collect();
        let stream = &mut self.streams[at].1;
        if pump(stream, &mut self.log, &mut self.sinks, buffer, rounds) == Read::End {
            let (token, stream) = self.streams.remove(at);
            poll.remove(stream.fd.as_fd(), token);
            self.sinks.retain(|sink| {
                let keep = sink.channel != stream.channel || sink.is_behind();
                if !keep {
                    poll.remove(sink.fd.as_fd(), sink.token);
                }
                keep
            });
        }
        for sink in self.sinks.iter().filter(|s| s.is_behind()) {
            // A change fails only for a descriptor that is no longer watched.
            let _ = poll.change(&sink.fd, sink.token, EventFlags::OUT);
        }
        for token in known {
            if !self.sinks.iter().any(|s| s.token == token) {
                poll.forget(token);
            }
        }
    }

    /// Writes buffered input to the terminal. While the terminal is full, no client is read.
    pub fn flush_input(&mut self, poll: &mut Poll) {
        let Some((token, stream)) = self.streams.first() else {
            self.typed.clear();
            return;
        };
        while !self.typed.is_empty() {
            match rustix::io::write(&stream.fd, &self.typed) {
                Ok(n) => {
                    self.typed.drain(..n);
                }
                Err(rustix::io::Errno::INTR) => (),
                Err(rustix::io::Errno::AGAIN) => break,
                Err(_) => self.typed.clear(),
            }
        }
        let full = !self.typed.is_empty();
        let flags = if full {
            EventFlags::IN | EventFlags::OUT
        } else {
            EventFlags::IN
        };
        // A change fails only for a descriptor that is no longer watched.
        let _ = poll.change(&stream.fd, *token, flags);
        let flags = if full {
            EventFlags::empty()
        } else {
            EventFlags::IN | EventFlags::RDHUP
        };
        for (token, input) in &self.inputs {
            let _ = poll.change(input, *token, flags);
        }
    }

    /// Stops reading from an attached client.
    pub fn drop_input(&mut self, poll: &mut Poll, token: u64) {
        if let Some(fd) = self.inputs.remove(&token) {
            poll.remove(fd.as_fd(), token);
        }
    }

    pub fn attach(&mut self, poll: &mut Poll) -> io::Result<(StreamKinds, Vec<OwnedFd>)> {
        let id = self.state.id.clone();
        if self.child.is_none() {
            return Err(invalid(format!("container {id:?} has exited")));
        }

        if self.terminal {
            // One socket carries both directions: we read input from it and write the terminal's output to
            // it.
            let (ours, theirs) = crate::wire::pair()?;
            let input = ours.try_clone()?;
            rustix::io::ioctl_fionbio(&input, true)?;
            let flags = EventFlags::IN | EventFlags::RDHUP;
            let token = poll.add(&input, Source::Input(id.clone()), flags)?;
            self.inputs.insert(token, input);
            let token = poll.add(&ours, Source::Sink(id), EventFlags::empty())?;
            self.sinks.push(Sink::new(ours, Channel::Stdout, token)?);
            let kinds = StreamKinds {
                stdout: true,
                ..Default::default()
            };
            return Ok((kinds, vec![theirs]));
        }
        let mut kinds = StreamKinds::default();
        let mut fds = Vec::new();
        if let Some(stdin) = &self.stdin {
            fds.push(stdin.try_clone()?);
            kinds.stdin = true;
        }
        if kinds.stdin && self.stdin_once {
            // From here on, only attached clients hold stdin open.
            self.stdin = None;
        }
        for channel in [Channel::Stdout, Channel::Stderr] {
            let (read, write) = pipe()?;
            // Wait only for the reader to close (EPOLLERR, which is always reported).
            let token = poll.add(&write, Source::Sink(id.clone()), EventFlags::empty())?;
            self.sinks.push(Sink::new(write, channel, token)?);
            fds.push(read);
        }
        kinds.stdout = true;
        kinds.stderr = true;
        Ok((kinds, fds))
    }

    /// Handles an attached reader that has become writable or has disconnected.
    pub fn sink(&mut self, poll: &mut Poll, token: u64, flags: EventFlags) {
        let Some(at) = self.sinks.iter().position(|s| s.token == token) else {
            return;
        };
        let gone = flags.intersects(EventFlags::ERR | EventFlags::HUP) || !self.sinks[at].flush();
        let sink = &self.sinks[at];
        let ended = self.child.is_none() || !self.streams.iter().any(|(_, s)| s.channel == sink.channel);
        if gone || (ended && !sink.is_behind()) {
            let sink = self.sinks.remove(at);
            poll.remove(sink.fd.as_fd(), token);
        } else {
            let flags = if sink.is_behind() {
                EventFlags::OUT
            } else {
                EventFlags::empty()
            };
            // A change fails only for a descriptor that is no longer watched.
            let _ = poll.change(&sink.fd, token, flags);
        }
    }

    /// Handles input from an attached terminal client, or its disconnect.
    pub fn input(&mut self, poll: &mut Poll, token: u64) {
        let Some(fd) = self.inputs.get(&token) else { return };
        let mut bytes = [0; 4096];
        match rustix::io::read(fd, &mut bytes) {
            Ok(0) => self.drop_input(poll, token),
            Ok(n) => {
                self.typed.extend_from_slice(&bytes[..n]);
                self.flush_input(poll);
            }
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => (),
            Err(_) => self.drop_input(poll, token),
        }
    }

    /// Removes all of the container's file descriptors from epoll.
    pub fn close(&mut self, poll: &mut Poll) {
        for (token, stream) in self.streams.drain(..) {
            poll.remove(stream.fd.as_fd(), token);
        }
        for sink in self.sinks.drain(..) {
            poll.remove(sink.fd.as_fd(), sink.token);
        }
        for (token, fd) in std::mem::take(&mut self.inputs) {
            poll.remove(fd.as_fd(), token);
        }
    }
}

/// The standard input of a process without a terminal.
#[derive(PartialEq)]
pub(super) enum Stdin {
    Pipe,
    Null,
}

/// Creates the streams of a new process: its ends and ours. `owner` is the host UID of the pod's root, which
/// must own them in order to chown them to other users.
pub(super) fn streams(
    process: &oci_spec::runtime::Process,
    stdin: Stdin,
    owner: Option<u32>,
) -> io::Result<(Stdio, Streams)> {
    if let Some(terminal) = Stdio::terminal(process, false) {
        return Ok((terminal, Streams::default()));
    }
    let (theirs_in, ours_in) = if stdin == Stdin::Pipe {
        let (read, write) = pipe()?;
        (Some(read), Some(write))
    } else {
        (None, None)
    };
    let (ours_out, theirs_out) = pipe()?;
    let (ours_err, theirs_err) = pipe()?;
    if let Some(owner) = owner {
        for end in theirs_in.iter().chain([&theirs_out, &theirs_err]) {
            rustix::fs::fchown(end, Some(Uid::from_raw(owner)), Some(Gid::from_raw(owner)))?;
        }
    }
    Ok((
        Stdio::Files {
            stdin: theirs_in,
            stdout: Some(theirs_out),
            stderr: Some(theirs_err),
        },
        Streams {
            stdin: ours_in,
            stdout: Some(ours_out),
            stderr: Some(ours_err),
        },
    ))
}

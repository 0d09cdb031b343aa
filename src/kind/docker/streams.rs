//! The standard streams of `docker exec`.
//!
//! A command gets pipes or a terminal of its own. With the caller's descriptors it could reopen and truncate
//! the caller's files through `/dev/stdout`, or type into the caller's terminal.

use std::{
    fs::File,
    io::{self, IsTerminal as _, PipeReader, Read as _, Write},
    os::fd::OwnedFd,
    thread,
};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{SigSet, Signal};
use rustix::{
    event::{PollFd, PollFlags, poll},
    termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr, tcsetwinsize},
};

use super::args::ExecArgs;
use crate::kind::child;

/// The most that a pipe can hold by default, and so the most that a command can have left when it exits.
const MAX_PENDING_BYTES: usize = 1 << 20;

/// The caller's ends of a command's streams.
#[derive(Default)]
pub struct Relay {
    input: Option<File>,
    output: Option<File>,
    errors: Option<File>,
    terminal: Option<File>,
}

/// Returns the relay, and the standard streams for the command.
pub fn open(args: &ExecArgs) -> Result<(Relay, [OwnedFd; 3])> {
    let null = || child::null().map(OwnedFd::from);
    let mut relay = Relay::default();
    if args.detach {
        return Ok((relay, [null()?, null()?, null()?]));
    }
    if args.tty {
        ensure!(
            !args.interactive || io::stdin().is_terminal(),
            "the input device is not a TTY"
        );
        let pair = nix::pty::openpty(None, None).context("open a terminal")?;
        let terminal = File::from(pair.master);
        copy_size(&terminal);
        if args.interactive {
            relay.input = Some(terminal.try_clone()?);
        }
        relay.output = Some(terminal.try_clone()?);
        relay.terminal = Some(terminal);
        return Ok((
            relay,
            [pair.slave.try_clone()?, pair.slave.try_clone()?, pair.slave],
        ));
    }
    let pipe = || rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC);
    let [input, output, errors] = [pipe()?, pipe()?, pipe()?];
    if args.interactive {
        relay.input = Some(input.1.into());
    }
    relay.output = Some(output.0.into());
    relay.errors = Some(errors.0.into());
    Ok((relay, [input.0, output.1, errors.1]))
}

impl Relay {
    /// Copies the streams until `wait` has returned and the command's output is delivered.
    pub fn copy_during(self, wait: impl FnOnce() -> Result<i32>) -> Result<i32> {
        let _raw_mode = match (&self.terminal, &self.input) {
            (Some(_), Some(_)) => Some(RawMode::enter().context("set up the terminal")?),
            _ => None,
        };
        if let Some(terminal) = self.terminal {
            let resized = SigSet::from(Signal::SIGWINCH);
            resized.thread_block()?;
            thread::spawn(move || {
                while resized.wait().is_ok() {
                    copy_size(&terminal);
                }
            });
        }
        if let Some(mut input) = self.input {
            // The copy fails if the command stops reading, which is the command's choice.
            thread::spawn(move || io::copy(&mut io::stdin(), &mut input));
        }
        let (ended, running) = io::pipe()?;
        thread::scope(|scope| {
            let output = scope.spawn(|| deliver(self.output, io::stdout(), &ended));
            let errors = scope.spawn(|| deliver(self.errors, io::stderr(), &ended));
            let code = wait();
            drop(running);
            for copy in [output, errors] {
                match copy.join().expect("the copy does not panic") {
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                    copied => copied.context("write the command's output")?,
                }
            }
            code
        })
    }
}

/// Copies a stream to its end. Once `ended` is closed, it takes only what is there, because a process in the
/// background may keep the stream open.
fn deliver(from: Option<File>, mut to: impl Write, ended: &PipeReader) -> io::Result<()> {
    let Some(mut from) = from else {
        return Ok(());
    };
    let mut buffer = vec![0; 64 << 10];
    let mut late_bytes = 0;
    while late_bytes < MAX_PENDING_BYTES {
        // The end is polled first, so that the stream is looked at after the command's last write.
        let mut events = [
            PollFd::new(ended, PollFlags::IN),
            PollFd::new(&from, PollFlags::IN),
        ];
        rustix::io::retry_on_intr(|| poll(&mut events, None))?;
        let [has_ended, is_ready] = events.map(|event| !event.revents().is_empty());
        if !is_ready {
            break;
        }
        // A terminal reports its end as an error.
        let Ok(count @ 1..) = from.read(&mut buffer) else {
            break;
        };
        to.write_all(&buffer[..count])?;
        to.flush()?;
        if has_ended {
            late_bytes += count;
        }
    }
    Ok(())
}

/// Gives a terminal the size of the caller's, if the caller has one.
fn copy_size(terminal: &File) {
    if let Ok(size) = tcgetwinsize(io::stdout()) {
        let _ = tcsetwinsize(terminal, size);
    }
}

/// Restores the settings of the caller's terminal when dropped.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

//! The process that pauses one pod, and the agent's end of its socket. Both are the same binary, and exchange
//! lines of JSON:
//!
//! ```text
//! agent     Request ─►            closes its end, or dies ─►
//! watchdog             pauses ─► Paused                      verifies, resumes ─► Ended
//! ```

use std::{
    ffi::CStr,
    io::{self, BufRead as _, Write as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::net::UnixStream,
    },
    path::PathBuf,
    process::Stdio,
    time::{Duration, Instant},
};

use rustix::event::{PollFd, PollFlags, poll};
use serde::{Deserialize, Serialize};
use skiff_runtime::supervisor::Exec;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, Command},
    sync::oneshot,
    time::timeout,
};

use super::{
    error::Cause,
    freezer::Freezer,
    hook,
    journal::{Journal, UNDO_TIMEOUT, Undo},
    signals,
};

const TITLE: &CStr = c"skiff-quiesce";
/// The interval of polls. Neither a v1 freezer nor the stop of another process's child has a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    /// The pod's run directory.
    pub dir: PathBuf,
    pub method: Method,
    pub limit: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Method {
    /// The pod has no sandbox.
    Idle,
    Freeze(Freezer),
    /// `SIGSTOP` for the descendants of the supervisor with this PID.
    Stop(u32),
    /// The pod's pre and post hook.
    Hook([Box<Exec>; 2]),
}

#[derive(Debug, Serialize, Deserialize)]
enum Reply {
    Paused,
    Ended(Result<Duration, Cause>),
}

pub(super) struct Watchdog {
    child: Child,
    socket: UnixStream,
}

impl Watchdog {
    pub fn launch() -> Result<Self, Cause> {
        let (socket, theirs) = UnixStream::pair()?;
        let child = Command::new("/proc/self/exe")
            .arg0(&*TITLE.to_string_lossy())
            .env_clear()
            .process_group(0)
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| Cause::Io(format!("start {TITLE:?}: {error}")))?;
        Ok(Self { child, socket })
    }

    /// Runs [`converse`] with the watchdog, and kills the watchdog afterwards.
    pub async fn run(
        mut self,
        request: &Request,
        paused: oneshot::Sender<()>,
        until: impl Future<Output = Result<(), Cause>>,
    ) -> Result<Duration, Cause> {
        let result = timeout(
            request.limit + UNDO_TIMEOUT,
            converse(self.socket, request, paused, until),
        )
        .await;
        // The watchdog has usually exited by now.
        let _ = self.child.kill().await;
        result.unwrap_or(Err(Cause::WatchdogLost))
    }
}

/// Has the watchdog pause the pod, tells `paused`, and has the pod resumed after `until`. Succeeds only if
/// `until` succeeded and the pause lasted that long.
pub(super) async fn converse(
    socket: UnixStream,
    request: &Request,
    paused: oneshot::Sender<()>,
    until: impl Future<Output = Result<(), Cause>>,
) -> Result<Duration, Cause> {
    socket.set_nonblocking(true)?;
    let (reader, mut writer) = tokio::net::UnixStream::from_std(socket)?.into_split();
    writer.write_all(&line(request)?).await?;
    let mut ended = std::pin::pin!(async {
        let mut lines = BufReader::new(reader).lines();
        let mut paused = Some(paused);
        // A failed read ends the loop like a closed socket, and the watchdog counts as lost.
        while let Ok(Some(line)) = lines.next_line().await {
            match serde_json::from_str(&line).map_err(io::Error::from)? {
                Reply::Paused => {
                    if let Some(paused) = paused.take() {
                        let _ = paused.send(());
                    }
                }
                Reply::Ended(result) => return result,
            }
        }
        Err(Cause::WatchdogLost)
    });
    let wanted = tokio::select! {
        early = &mut ended => return early.and(Err(Cause::Ran)),
        wanted = until => wanted,
    };
    drop(writer);
    match ended.await {
        failed @ Err(Cause::NotResumed(_)) => failed,
        other => wanted.and(other),
    }
}

fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok((serde_json::to_string(message)? + "\n").into())
}

/// Pauses a pod and exits if an agent started this process for that; otherwise returns at once. Call it early
/// in `main`.
pub fn serve_if_launched() {
    if !std::env::args_os().eq([&*TITLE.to_string_lossy()]) {
        return;
    }
    // Signals are ignored, because one to the whole service ends the agent, and that ends the pause in order.
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
        skiff_sys::process::ignore_signal(signal);
    }
    // The title is only for `ps`.
    let _ = skiff_sys::title::set(TITLE);
    let served = skiff_sys::process::close_inherited(&[])
        .and_then(|()| io::stdin().as_fd().try_clone_to_owned())
        .and_then(|socket| serve(&socket.into()));
    std::process::exit(served.is_err().into())
}

pub(super) fn serve(mut socket: &UnixStream) -> io::Result<()> {
    let mut text = String::new();
    io::BufReader::new(socket).read_line(&mut text)?;
    let request: Request = serde_json::from_str(&text)?;
    let result = Journal::open(&request.dir).and_then(|mut journal| {
        let start = Instant::now();
        let paused = Pause {
            socket,
            request: &request,
            start,
        }
        .run(&mut journal);
        // A failure to resume takes precedence over a failure to pause.
        journal.undo().and(paused).map(|()| start.elapsed())
    });
    let reply = Reply::Ended(result);
    socket.write_all(&line(&reply)?).inspect_err(|_| {
        // The agent is gone, but stderr still leads to its log.
        if let Reply::Ended(Err(cause @ Cause::NotResumed(_))) = reply {
            let _ = writeln!(io::stderr(), "skiff-quiesce: {:?}: {cause}", request.dir);
        }
    })
}

struct Pause<'a> {
    socket: &'a UnixStream,
    request: &'a Request,
    start: Instant,
}

impl Pause<'_> {
    /// Pauses the pod, waits for the agent, and verifies that the pod was still.
    fn run(&self, journal: &mut Journal<'_>) -> Result<(), Cause> {
        let tick = || {
            if self.is_released(POLL_INTERVAL)? {
                return Err(Cause::Cancelled);
            }
            Ok(())
        };
        let was_still = match &self.request.method {
            Method::Idle => return self.wait_for_agent(),
            Method::Freeze(freezer) => {
                // No thaw is recorded for a pod that an administrator has frozen, so that it stays frozen.
                if !freezer.is_set()? {
                    journal.record(&Undo::Thaw(freezer.clone()))?;
                }
                freezer.freeze(&tick)?;
                self.wait_for_agent()?;
                freezer.is_set()?
            }
            Method::Stop(supervisor) => {
                let record = |process| journal.record(&Undo::Continue(process));
                let snapshot = signals::stop(*supervisor, record, &tick)?;
                self.wait_for_agent()?;
                snapshot.is_current(*supervisor)?
            }
            Method::Hook([pre, post]) => {
                journal.record(&Undo::PostHook(post.clone()))?;
                hook::run(&self.request.dir, hook::PRE, pre, &tick).map_err(|cause| match cause {
                    Cause::Limit(_) => Cause::HookTimeout(hook::PRE.into()),
                    other => other,
                })?;
                self.wait_for_agent()?;
                hook::can_run(&self.request.dir, post)?
            }
        };
        if was_still { Ok(()) } else { Err(Cause::Ran) }
    }

    fn wait_for_agent(&self) -> Result<(), Cause> {
        { self.socket }.write_all(&line(&Reply::Paused)?)?;
        while !self.is_released(Duration::MAX)? {}
        Ok(())
    }

    /// Waits up to `longest` for the agent to close its end. Fails once the limit is reached.
    fn is_released(&self, longest: Duration) -> Result<bool, Cause> {
        let limit = self.request.limit;
        let left = limit
            .checked_sub(self.start.elapsed())
            .ok_or(Cause::Limit(limit))?;
        let wait = left.min(longest).try_into().map_err(io::Error::other)?;
        Ok(poll(&mut [PollFd::new(self.socket, PollFlags::IN)], Some(&wait)) == Ok(1))
    }
}

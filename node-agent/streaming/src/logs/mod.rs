//! `/containerLogs`: log files in CRI format, as `kubectl logs` wants them.

mod follow;
mod line;

use std::{
    collections::VecDeque,
    io::{self, SeekFrom},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt, future::BoxFuture};
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::Timestamp;
use tokio::{
    fs::File,
    io::{AsyncBufReadExt, AsyncReadExt, AsyncSeekExt, BufReader},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tracing::Instrument as _;

use crate::{
    LineFilter, LogFiles, LogFormat, Node, NodeError,
    query::Query,
    response::{Body, bad_request, typed},
};
use follow::Changes;
use line::Line;

/// How many chunks wait for a slow client before reading pauses.
const QUEUE: usize = 16;
/// Chunks are about this long.
const CHUNK: usize = 32 * 1024;

/// The request's options (core/v1 PodLogOptions).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Options {
    follow: bool,
    timestamps: bool,
    /// Last lines only.
    tail: Option<usize>,
    /// The time of the earliest line to send.
    since: Option<Timestamp>,
    /// No more bytes than this.
    limit: Option<usize>,
    /// `stdout` or `stderr` only.
    stream: Option<&'static str>,
}

impl Options {
    fn parse(query: &Query, now: Timestamp) -> Result<Self, NodeError> {
        let number = |key: &str| {
            let text = query.get(key).filter(|v| !v.is_empty());
            let parse = |text: &str| {
                text.parse::<u64>()
                    .map_err(|_| bad_request(format!("invalid value {text:?} for {key}")))
            };
            text.map(parse).transpose()
        };
        let since_time = query.get("sinceTime").filter(|v| !v.is_empty());
        let since_time = since_time.map(str::parse::<Timestamp>).transpose();
        let since_time = since_time.map_err(|e| bad_request(format!("invalid sinceTime: {e}")))?;
        let since_seconds = number("sinceSeconds")?;
        if since_time.is_some() && since_seconds.is_some() {
            return Err(bad_request(
                "at most one of sinceTime or sinceSeconds may be specified",
            ));
        }
        let ago = |seconds: u64| {
            now.as_second()
                .saturating_sub(i64::try_from(seconds).unwrap_or(i64::MAX))
        };
        let since = since_time.or(since_seconds.and_then(|s| Timestamp::from_second(ago(s)).ok()));
        let limit = number("limitBytes")?;
        if limit == Some(0) {
            return Err(bad_request("limitBytes must be greater than 0"));
        }
        let stream = match query.get("stream") {
            None | Some("" | "All") => None,
            Some("Stdout") => Some("stdout"),
            Some("Stderr") => Some("stderr"),
            Some(other) => {
                return Err(bad_request(format!(
                    "invalid stream {other:?}: All, Stdout or Stderr"
                )));
            }
        };
        Ok(Self {
            follow: query.is_set("follow"),
            timestamps: query.is_set("timestamps"),
            tail: number("tailLines")?.map(|n| usize::try_from(n).unwrap_or(usize::MAX)),
            since,
            limit: limit.map(|n| usize::try_from(n).unwrap_or(usize::MAX)),
            stream,
        })
    }
}

/// Answers with the log as a stream: nothing of it is held in memory.
pub async fn answer(
    ns: &str,
    pod: &str,
    container: &str,
    query: &Query,
    node: Arc<dyn Node>,
) -> Result<Response<Body>, NodeError> {
    let options = Options::parse(query, Timestamp::now())?;
    let files = node.logs(ns, pod, container, query.is_set("previous")).await?;
    let admitted = node.admit_log(ns)?;
    let reader = Reader::open(files, &options).await.map_err(|error| NodeError {
        code: 500,
        message: format!("failed to open the log file: {error}"),
    })?;
    let (sender, receiver) = mpsc::channel(QUEUE);
    let send = async move {
        let _admitted = admitted;
        reader.send(&options, Output::new(sender, &options)).await;
    };
    tokio::spawn(send.in_current_span());
    let frames = ReceiverStream::new(receiver).map(|chunk| chunk.map(Frame::data));
    Ok(typed("text/plain", BodyExt::boxed(StreamBody::new(frames))))
}

/// The sink for log text.
struct Output {
    sender: mpsc::Sender<Result<Bytes, io::Error>>,
    buffer: Vec<u8>,
    /// Bytes the client still wants.
    left: Option<usize>,
    /// The number of lines that may still be sent. It keeps a growing log from lengthening a tail.
    lines_left: usize,
    /// Whether the last text ended its line.
    is_line_over: bool,
}

impl Output {
    fn new(sender: mpsc::Sender<Result<Bytes, io::Error>>, options: &Options) -> Self {
        Self {
            sender,
            buffer: Vec::new(),
            left: options.limit,
            lines_left: match options.tail {
                Some(lines) if !options.follow => lines,
                _ => usize::MAX,
            },
            is_line_over: true,
        }
    }

    /// Writes text to the client. Fails with `BrokenPipe` when the client has gone or its limit is reached.
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let wanted = self.left.map_or(bytes.len(), |left| left.min(bytes.len()));
        self.buffer.extend_from_slice(&bytes[..wanted]);
        if let Some(left) = &mut self.left {
            *left -= wanted;
            if *left == 0 {
                self.flush().await?;
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
        if self.buffer.len() >= CHUNK {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = Bytes::from(std::mem::take(&mut self.buffer));
        self.sender
            .send(Ok(chunk))
            .await
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// The open log of one request.
struct Reader {
    path: PathBuf,
    files: Files,
    /// The changes to follow, and the end of the container.
    following: Option<(Changes, BoxFuture<'static, ()>)>,
}

impl Reader {
    /// Opens the files at the first line to send. This precedes the response, so that a failure can be its
    /// status.
    async fn open(log: LogFiles, options: &Options) -> io::Result<Self> {
        let LogFiles {
            path,
            stopped,
            format,
        } = log;
        // The watch starts before the first read, so that one of the two sees a write in between.
        let following = match stopped {
            Some(stopped) if options.follow => {
                let path = path.clone();
                let changes = tokio::task::spawn_blocking(move || Changes::watch(&path));
                Some((changes.await?, stopped))
            }
            _ => None,
        };
        let mut files = Files {
            open: VecDeque::new(),
            format,
        };
        files.open_newer(&path).await?;
        if let Some(lines) = options.tail {
            match files.format.clone() {
                LogFormat::Container => files.keep_last(lines).await?,
                LogFormat::Process(is_wanted) => files.keep_last_wanted(lines, &is_wanted).await?,
            }
        }
        Ok(Self {
            path,
            files,
            following,
        })
    }

    /// Sends the log. As with the kubelet, the cause of a failure is its last line: a client shows none for
    /// an aborted response.
    async fn send(mut self, options: &Options, mut output: Output) {
        if let Err(error) = self.copy(options, &mut output).await
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            tracing::debug!(path = ?self.path, %error, "reading a log failed");
            let separator = if output.is_line_over { "" } else { "\n" };
            let text = format!("{separator}failed to read the log file: {error}\n");
            output.buffer.extend_from_slice(text.as_bytes());
            // The client may have gone, and the error is in the log already.
            let _ = output.flush().await;
        }
    }

    /// Copies the existing lines and, when following, new ones until the container has stopped.
    async fn copy(&mut self, options: &Options, output: &mut Output) -> io::Result<()> {
        self.files.copy(options, output).await?;
        let Some((changes, stopped)) = &mut self.following else {
            return Ok(());
        };
        let mut is_stopped = false;
        while !is_stopped {
            tokio::select! {
                () = changes.next() => {}
                () = &mut *stopped => is_stopped = true,
                () = output.sender.closed() => return Ok(()),
            }
            self.files.open_newer(&self.path).await?;
            self.files.copy(options, output).await?;
        }
        Ok(())
    }
}

/// The files of a log that are not read to their end, the oldest first: a rotation keeps the lines of one
/// container in several. They are open, so that none is lost to a rotation while a slow client reads those
/// before it.
struct Files {
    open: VecDeque<BufReader<File>>,
    format: LogFormat,
}

impl Files {
    /// Opens the files that are newer than the last open one.
    async fn open_newer(&mut self, path: &Path) -> io::Result<()> {
        let mut last = None;
        if let Some(file) = self.open.back() {
            last = Some(identity(file).await?);
        }
        let mut seen = Vec::new();
        let mut younger = VecDeque::new();
        let mut is_missing = false;
        // A rotation in progress moves files in the direction of this scan: none is missed, one may be seen
        // twice, and one name is free.
        for number in 0.. {
            let file = match File::open(rotated(path, number)).await {
                Ok(file) => BufReader::with_capacity(CHUNK, file),
                // Not written yet, or removed with its pod.
                Err(e) if e.kind() == io::ErrorKind::NotFound && !is_missing => {
                    is_missing = true;
                    continue;
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => break,
                Err(e) => return Err(e),
            };
            is_missing = false;
            let identity = identity(&file).await?;
            if last == Some(identity) {
                break;
            }
            if !seen.contains(&identity) {
                seen.push(identity);
                younger.push_front(file);
            }
        }
        self.open.append(&mut younger);
        Ok(())
    }

    /// Copies all lines; the last file stays, since it may grow.
    async fn copy(&mut self, options: &Options, output: &mut Output) -> io::Result<()> {
        while let Some(file) = self.open.front_mut() {
            if matches!(self.format, LogFormat::Process(_))
                && file.get_ref().metadata().await?.len() < file.stream_position().await?
            {
                file.rewind().await?;
            }
            copy_lines(file, &self.format, options, output).await?;
            if self.open.len() == 1 {
                break;
            }
            self.open.pop_front();
        }
        output.flush().await
    }

    /// Skips all but the last `lines` lines, found by reading backwards.
    async fn keep_last(&mut self, lines: usize) -> io::Result<()> {
        let mut left = lines;
        let mut number = self.open.len();
        while number > 0 {
            number -= 1;
            let offset = begin_of_last(&mut self.open[number], &mut left).await?;
            self.open[number].seek(SeekFrom::Start(offset)).await?;
            if left == 0 {
                break;
            }
        }
        self.open.drain(..number);
        Ok(())
    }

    /// Skips all but the last `lines` of the wanted lines. It reads the whole log, which is small.
    async fn keep_last_wanted(&mut self, lines: usize, is_wanted: &LineFilter) -> io::Result<()> {
        // Each start is the number of a file and an offset in it.
        let mut starts = VecDeque::new();
        let mut end = None;
        let mut line = Vec::new();
        for (number, file) in self.open.iter_mut().enumerate() {
            let mut offset = 0;
            line.clear();
            while file.read_until(b'\n', &mut line).await? > 0 && line.ends_with(b"\n") {
                if is_wanted(&line) {
                    starts.push_back((number, offset));
                }
                if starts.len() > lines {
                    starts.pop_front();
                }
                offset += line.len() as u64;
                line.clear();
            }
            file.rewind().await?;
            end = Some((number, offset));
        }
        if let Some((number, offset)) = starts.pop_front().or(end) {
            self.open[number].seek(SeekFrom::Start(offset)).await?;
            self.open.drain(..number);
        }
        Ok(())
    }
}

/// The name of a rotated file; `.1` is the youngest, and 0 the one that is written.
fn rotated(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if number > 0 {
        name.push(format!(".{number}"));
    }
    name.into()
}

/// Device and inode.
async fn identity(file: &BufReader<File>) -> io::Result<(u64, u64)> {
    let metadata = file.get_ref().metadata().await?;
    Ok((metadata.dev(), metadata.ino()))
}

/// Copies whole lines up to the end of the file; a line that is still being written stays for the next time.
async fn copy_lines(
    reader: &mut BufReader<File>,
    format: &LogFormat,
    options: &Options,
    output: &mut Output,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    loop {
        bytes.clear();
        let length = reader.read_until(b'\n', &mut bytes).await?;
        if length == 0 || output.lines_left == 0 {
            return Ok(());
        }
        if bytes.last() != Some(&b'\n') {
            let back = i64::try_from(length).unwrap_or_default();
            reader.seek(SeekFrom::Current(-back)).await?;
            return Ok(());
        }
        let line = match format {
            LogFormat::Container => Line::parse(&bytes),
            LogFormat::Process(is_wanted) if is_wanted(&bytes) => Some(Line::from_process_log(&bytes)),
            LogFormat::Process(_) => continue,
        };
        output.lines_left -= 1;
        let Some(line) = line else { continue };
        if options.stream.is_some_and(|wanted| wanted != line.stream) {
            continue;
        }
        if options
            .since
            .is_some_and(|since| line.time().is_some_and(|time| time < since))
        {
            continue;
        }
        if options.timestamps && output.is_line_over {
            output.write(line.timestamp.as_bytes()).await?;
            output.write(b" ").await?;
        }
        output.write(line.text).await?;
        output.is_line_over = line.text.last().is_none_or(|byte| *byte == b'\n');
    }
}

/// Returns the offset of the last `left` lines of a file, and leaves in `left` how many more are needed from
/// older files.
async fn begin_of_last(file: &mut BufReader<File>, left: &mut usize) -> io::Result<u64> {
    let mut end = file.get_ref().metadata().await?.len();
    if *left == 0 {
        return Ok(end);
    }
    let mut block = vec![0; CHUNK];
    // The newline that ends the last line does not begin another.
    let mut is_last_byte = true;
    while end > 0 {
        let length = block.len().min(usize::try_from(end).unwrap_or(usize::MAX));
        let begin = end - length as u64;
        file.seek(SeekFrom::Start(begin)).await?;
        file.read_exact(&mut block[..length]).await?;
        for at in (0..length).rev() {
            if block[at] == b'\n' && !is_last_byte {
                *left -= 1;
                if *left == 0 {
                    return Ok(begin + at as u64 + 1);
                }
            }
            is_last_byte = false;
        }
        end = begin;
    }
    // The first line of the file.
    if !is_last_byte {
        *left -= 1;
    }
    Ok(0)
}

#[cfg(test)]
mod tests;

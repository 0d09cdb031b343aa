//! Request bodies, passed on frame by frame from the client or from a buffer.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::{buffer::Reader, downstream::UnreadBody, headers, refusal::Refusal};

/// How far a mirror may fall behind before it is cut off. A mirror never slows the request.
const MAX_COPY_BYTES: usize = 1 << 20;
/// The least that a frame counts towards [`MAX_COPY_BYTES`], because a small frame keeps its whole read
/// buffer alive.
const MIN_FRAME_BYTES: usize = 8 * 1024;

type FramePoll = Poll<Option<Result<Frame<Bytes>, Refusal>>>;

/// Data for a mirror; `None` is the end of the body.
type Chunk = Option<(Bytes, OwnedSemaphorePermit)>;

/// The state of an upload, for the timeouts.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub at: Instant,
    pub stage: Stage,
}

#[derive(Clone, Copy)]
pub(super) enum Stage {
    AwaitsClient,
    AwaitsBackend,
    Complete,
    Failed(Refusal),
}

#[derive(Default)]
pub(crate) enum RequestBody {
    #[default]
    Empty,
    Upload(Box<Upload>),
    Buffered(Box<BufferedBody>),
    Copy(mpsc::UnboundedReceiver<Chunk>),
}

/// A body that has been read from the client, completely or as far as there was room.
pub(crate) struct BufferedBody {
    reader: Reader,
    /// The part that the client has yet to send.
    rest: RequestBody,
    progress: Arc<Mutex<Progress>>,
}

pub(crate) struct Upload {
    body: Incoming,
    /// The body's memory accounting; set only for HTTP/2.
    unread: Option<UnreadBody>,
    progress: Arc<Mutex<Progress>>,
    /// The bytes left under the body size limit.
    allowance: u64,
    keeps_trailers: bool,
    copies: Vec<(mpsc::UnboundedSender<Chunk>, Arc<Semaphore>)>,
}

impl RequestBody {
    pub fn new(body: Incoming, unread: Option<UnreadBody>, now: Instant) -> Self {
        if body.is_end_stream() {
            return Self::Empty;
        }
        let progress = Arc::new(Mutex::new(Progress {
            at: now,
            stage: Stage::AwaitsBackend,
        }));
        Self::Upload(Box::new(Upload {
            body,
            unread,
            progress,
            allowance: u64::MAX,
            keeps_trailers: true,
            copies: Vec::new(),
        }))
    }

    /// Limits the body to `bytes`. Fails at once if the declared length is larger; otherwise the read that
    /// exceeds the limit fails.
    pub fn limit(&mut self, bytes: u64) -> Result<(), Refusal> {
        if let Self::Upload(upload) = self {
            upload.allowance = bytes;
        }
        if self.size_hint().lower() > bytes {
            return Err(Refusal::BodyTooLarge);
        }
        Ok(())
    }

    /// Empties the trailers, which some servers merge into the headers.
    pub fn drop_trailers(&mut self) {
        if let Self::Upload(upload) = self {
            upload.keeps_trailers = false;
        }
    }

    /// Returns a body that gets this one's data as it is read.
    pub fn copy(&mut self) -> Self {
        let Self::Upload(upload) = self else {
            return Self::Empty;
        };
        let (sender, receiver) = mpsc::unbounded_channel();
        upload
            .copies
            .push((sender, Arc::new(Semaphore::new(MAX_COPY_BYTES))));
        Self::Copy(receiver)
    }

    /// Puts the data that has been read from this body back before the rest.
    pub fn prepend(&mut self, reader: Reader) {
        let Some(progress) = self.progress() else {
            return;
        };
        let is_complete = matches!(progress.lock().stage, Stage::Complete);
        if is_complete {
            *self = Self::Empty;
        }
        if reader.remaining() > 0 {
            progress.lock().stage = Stage::AwaitsBackend;
            let rest = std::mem::take(self);
            *self = Self::Buffered(Box::new(BufferedBody {
                reader,
                rest,
                progress,
            }));
        }
    }

    pub(super) fn progress(&self) -> Option<Arc<Mutex<Progress>>> {
        match self {
            Self::Upload(upload) => Some(Arc::clone(&upload.progress)),
            Self::Buffered(buffered) => Some(Arc::clone(&buffered.progress)),
            _ => None,
        }
    }
}

impl Upload {
    fn poll(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Some(unread) = &mut self.unread
            && !matches!(polled, Poll::Ready(Some(_)))
        {
            unread.drained();
        }
        let polled =
            polled.map(|frame| frame.map(|frame| self.pass(frame.map_err(|_| Refusal::InvalidBody)?)));
        let mut progress = self.progress.lock();
        if polled.is_ready() || !matches!(progress.stage, Stage::AwaitsClient) {
            progress.at = Instant::now();
        }
        progress.stage = match &polled {
            Poll::Pending => Stage::AwaitsClient,
            Poll::Ready(Some(Err(refusal))) => Stage::Failed(*refusal),
            Poll::Ready(Some(Ok(frame))) if frame.is_data() && !self.body.is_end_stream() => {
                Stage::AwaitsBackend
            }
            Poll::Ready(_) => {
                for (copy, _) in self.copies.drain(..) {
                    let _ = copy.send(None);
                }
                Stage::Complete
            }
        };
        polled
    }

    fn pass(&mut self, mut frame: Frame<Bytes>) -> Result<Frame<Bytes>, Refusal> {
        if let Some(data) = frame.data_ref() {
            if let Some(unread) = &mut self.unread {
                unread.took(data.len())?;
            }
            self.allowance = self
                .allowance
                .checked_sub(data.len() as u64)
                .ok_or(Refusal::BodyTooLarge)?;
            self.copies.retain(|(copy, room)| {
                let taken = Arc::clone(room).try_acquire_many_owned(data.len().max(MIN_FRAME_BYTES) as u32);
                taken.is_ok_and(|taken| copy.send(Some((data.clone(), taken))).is_ok())
            });
        }
        if let Some(trailers) = frame.trailers_mut() {
            let forged = trailers
                .keys()
                .filter(|name| !self.keeps_trailers || headers::is_forwarding(name));
            for name in forged.cloned().collect::<Vec<_>>() {
                trailers.remove(name);
            }
        }
        Ok(frame)
    }
}

impl BufferedBody {
    fn poll(&mut self, cx: &mut Context<'_>) -> FramePoll {
        if self.reader.remaining() == 0 {
            return Pin::new(&mut self.rest).poll_frame(cx);
        }
        let data = ready!(self.reader.poll_data(cx));
        let stage = match &data {
            Err(refusal) => Stage::Failed(*refusal),
            Ok(_) if self.is_end_stream() => Stage::Complete,
            Ok(_) => Stage::AwaitsBackend,
        };
        *self.progress.lock() = Progress {
            at: Instant::now(),
            stage,
        };
        Poll::Ready(Some(data.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.reader.remaining() == 0 && self.rest.is_end_stream()
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Refusal;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        match &mut *self {
            Self::Empty => Poll::Ready(None),
            Self::Upload(upload) => upload.poll(cx),
            Self::Buffered(buffered) => buffered.poll(cx),
            Self::Copy(chunks) => Poll::Ready(match ready!(chunks.poll_recv(cx)) {
                Some(chunk) => chunk.map(|(data, _)| Ok(Frame::data(data))),
                None => Some(Err(Refusal::InvalidBody)),
            }),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Upload(upload) => upload.body.is_end_stream(),
            Self::Buffered(buffered) => buffered.is_end_stream(),
            Self::Copy(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Upload(upload) => upload.body.size_hint(),
            // Only a body with a declared length has a rest.
            Self::Buffered(buffered) => {
                SizeHint::with_exact(buffered.reader.remaining() + buffered.rest.size_hint().lower())
            }
            Self::Copy(_) => SizeHint::default(),
        }
    }
}

//! The two bodies of an HTTP exchange as blocking, rate-limited streams.

use std::{
    io::{self, Read, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Buf as _, Bytes};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use parking_lot::Mutex;
use skiff_streaming::transfer::Body;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const MAX_CHUNK: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 4;
/// The unused time that a stream may catch up on, so that oversleeping does not lower the rate.
const BURST: Duration = Duration::from_millis(20);
/// A chunk is at most this fraction of a second's bytes, so that a cancellation or a new rate soon takes
/// effect.
const CHUNKS_PER_SECOND: u64 = 20;

/// Shares a rate among all streams of one direction.
pub(crate) struct Pacer {
    rate: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    free_at: Mutex<Instant>,
}

impl Pacer {
    pub fn new(rate: impl Fn() -> Option<u64> + Send + Sync + 'static) -> Self {
        Self {
            rate: Box::new(rate),
            free_at: Mutex::new(Instant::now()),
        }
    }

    /// Returns how many of `wanted` bytes may pass, and after what delay.
    fn reserve(&self, wanted: usize, now: Instant) -> (usize, Duration) {
        let wanted = wanted.min(MAX_CHUNK);
        let Some(rate) = (self.rate)() else {
            return (wanted, Duration::ZERO);
        };
        let granted = wanted.min(rate.div_ceil(CHUNKS_PER_SECOND) as usize);
        let mut free_at = self.free_at.lock();
        *free_at = free_at.max(now) + Duration::from_secs_f64(granted as f64 / rate as f64);
        (granted, free_at.saturating_duration_since(now + BURST))
    }

    /// Blocks until some of `wanted` bytes may pass, and returns how many.
    pub fn wait(&self, wanted: usize) -> usize {
        let (granted, delay) = self.reserve(wanted, Instant::now());
        std::thread::sleep(delay);
        granted
    }
}

fn block_on<T>(stop: &CancellationToken, work: impl Future<Output = T>) -> io::Result<T> {
    futures::executor::block_on(stop.run_until_cancelled(work)).ok_or(io::ErrorKind::ConnectionAborted.into())
}

pub(crate) struct Reader {
    body: Incoming,
    chunk: Bytes,
    pacer: Arc<Pacer>,
    stop: CancellationToken,
}

impl Reader {
    pub fn new(body: Incoming, pacer: &Arc<Pacer>, stop: &CancellationToken) -> Self {
        Self {
            body,
            chunk: Bytes::new(),
            pacer: Arc::clone(pacer),
            stop: stop.clone(),
        }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.stop.is_cancelled() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        while self.chunk.is_empty() {
            let Some(frame) = block_on(&self.stop, self.body.frame())? else {
                return Ok(0);
            };
            self.chunk = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        }
        let length = self.pacer.wait(buffer.len().min(self.chunk.len()));
        self.chunk.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

pub(crate) struct Writer {
    chunks: mpsc::Sender<Bytes>,
    pacer: Arc<Pacer>,
    stop: CancellationToken,
}

impl Writer {
    /// Returns a writer, and the body that ends when it is dropped.
    pub fn new(pacer: &Arc<Pacer>, stop: &CancellationToken) -> (Self, Body) {
        let (chunks, mut queue) = mpsc::channel(QUEUED_CHUNKS);
        let frames = futures::stream::poll_fn(move |task| {
            queue.poll_recv(task).map(|chunk| chunk.map(Frame::data).map(Ok))
        });
        (
            Self {
                chunks,
                pacer: Arc::clone(pacer),
                stop: stop.clone(),
            },
            StreamBody::new(frames).boxed(),
        )
    }
}

impl Write for Writer {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let length = self.pacer.wait(buffer.len());
        let sent = block_on(
            &self.stop,
            self.chunks.send(Bytes::copy_from_slice(&buffer[..length])),
        )?;
        sent.map(|()| length)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_not_saved_up_and_the_rate_holds() {
        let pacer = Pacer::new(|| Some(1_000_000));
        let start = Instant::now() + Duration::from_secs(3600);
        let mut now = start;
        let mut bytes = 0;
        while bytes < 5_000_000 {
            let (granted, delay) = pacer.reserve(usize::MAX, now);
            now += delay;
            bytes += granted;
        }
        assert_eq!(now - start, Duration::from_secs(5) - BURST);
        assert_eq!(Pacer::new(|| None).reserve(7, now), (7, Duration::ZERO));
    }
}

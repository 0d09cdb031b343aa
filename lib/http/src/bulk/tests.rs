use std::{
    collections::VecDeque,
    io::IoSlice,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};

use tokio::io::{AsyncReadExt as _, ReadBuf, duplex};

use super::*;

/// A reader that gives at most one of these results to each read, and then waits.
struct Reads(VecDeque<io::Result<Vec<u8>>>);

impl AsyncRead for Reads {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(bytes) = self.0.pop_front() else {
            return Poll::Pending;
        };
        let mut bytes = bytes?;
        let rest = bytes.split_off(bytes.len().min(buffer.remaining()));
        buffer.put_slice(&bytes);
        if !rest.is_empty() {
            self.0.push_front(Ok(rest));
        }
        Poll::Ready(Ok(()))
    }
}

/// A writer that takes at most `limit` bytes at once, and records each write.
struct Writes {
    limit: usize,
    seen: Vec<Vec<u8>>,
}

impl Writes {
    fn new(limit: usize) -> Self {
        let seen = Vec::new();
        Self { limit, seen }
    }
}

impl AsyncWrite for Writes {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = slices.iter().flat_map(|slice| slice.iter().copied());
        let taken = Vec::from_iter(bytes.take(self.limit));
        let length = taken.len();
        self.seen.push(taken);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn poll_once<T>(future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[tokio::test]
async fn a_mebibyte_of_tls_records_takes_sixteen_writes() {
    let records = Vec::from_iter((0..64).map(|number| vec![number; 16 << 10]));
    let reads = records.iter().cloned().chain([Vec::new()]).map(Ok);
    let mut writes = Writes::new(usize::MAX);
    copy(Reads(reads.collect()), &mut writes).await.unwrap();
    assert_eq!(writes.seen.len(), 16);
    assert!(writes.seen.concat() == records.concat());
}

#[test]
fn a_single_byte_is_passed_on_without_waiting_for_more() {
    let mut writes = Writes::new(usize::MAX);
    let reads = Reads([Ok(b"k".to_vec())].into());
    assert!(poll_once(pin!(copy(reads, &mut writes))).is_pending());
    assert_eq!(writes.seen, [b"k"]);
}

#[tokio::test]
async fn a_failure_is_reported_after_the_bytes_before_it() {
    let reads = [Ok(b"last".to_vec()), Err(io::ErrorKind::ConnectionReset.into())];
    let mut writes = Writes::new(usize::MAX);
    let failure = copy(Reads(reads.into()), &mut writes).await.unwrap_err();
    assert_eq!(failure.kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(writes.seen, [b"last"]);
}

#[tokio::test]
async fn a_waiting_reader_leaves_its_buffer_to_others() {
    let mut busy = BatchReader::new(tokio::io::repeat(0), 1);
    let buffer = busy.next().await.unwrap().unwrap().as_ptr();
    let mut idle = BatchReader::new(Reads(VecDeque::new()), 1);
    let mut waiting = pin!(idle.next());
    assert!(poll_once(waiting.as_mut()).is_pending());
    assert_eq!(busy.next().await.unwrap().unwrap().as_ptr(), buffer);
}

#[tokio::test]
async fn an_answer_may_follow_the_end_of_the_question() {
    let (mut client, near) = duplex(4);
    let (far, mut server) = duplex(4);
    let exchange = async |stream: &mut tokio::io::DuplexStream| {
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    };
    let ask = async {
        client.write_all(b"question").await.unwrap();
        client.shutdown().await.unwrap();
        exchange(&mut client).await
    };
    let answer = async {
        assert_eq!(exchange(&mut server).await, "question");
        server.write_all(b"answer").await.unwrap();
        server.shutdown().await.unwrap();
    };
    let (copied, heard, ()) = tokio::join!(copy_both_ways(near, far), ask, answer);
    copied.unwrap();
    assert_eq!(heard, "answer");
}

/// Writes three frames as yamux does, of which the second has no body. Returns the writes below.
async fn write_frames(limit: usize) -> Vec<Vec<u8>> {
    let mut writes = Writes::new(limit);
    let mut stream = JoinedWrites::new(&mut writes);
    for (header, body) in [([1; 12], &[2; 30][..]), ([3; 12], &[]), ([4; 12], &[5])] {
        stream.write_all(&header).await.unwrap();
        stream.write_all(body).await.unwrap();
        stream.flush().await.unwrap();
    }
    writes.seen
}

#[tokio::test]
async fn a_frame_takes_one_write_and_stays_whole_when_writes_are_partial() {
    let whole = write_frames(usize::MAX).await;
    assert_eq!(Vec::from_iter(whole.iter().map(Vec::len)), [42, 12, 13]);
    for limit in 1..45 {
        assert_eq!(write_frames(limit).await.concat(), whole.concat(), "{limit}");
    }
}

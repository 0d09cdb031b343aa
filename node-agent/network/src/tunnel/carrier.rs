//! Packets carried by streams, for a peer that UDP does not reach.
//!
//! ```text
//! no stream ──attach──► by the stream ──"heard you by UDP"──► by UDP, the stream kept ──30 s──► no stream
//!                            ▲                                     │
//!                            └────────── 10 s without it ──────────┘
//! ```
//! Each direction decides independently. While there is a stream, each side sends an empty UDP probe every
//! two seconds, and acknowledges received ones over the stream. Packets stay encrypted from end to end; those
//! that the stream has no room for are dropped.
//!
//! Frames: length (16 bits, most significant byte first), then a packet; of length 0: "heard you by UDP".

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::mpsc,
};

/// Packets that wait for a stream.
const QUEUE: usize = 256;
/// Interval between UDP probes, and between their acknowledgements.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long an acknowledged probe counts.
const ACK_LIFETIME: Duration = Duration::from_secs(10);
/// UDP that has got through for this long needs no stream.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// The streams to one peer.
#[derive(Default)]
pub(crate) struct Carriers {
    state: Mutex<State>,
    next: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The newest is used. Both sides may have opened one at the same time.
    streams: Vec<(u64, mpsc::Sender<Vec<u8>>)>,
    /// The start of the current run of acknowledged UDP probes, and the time of the last acknowledgement.
    direct: Option<(Instant, Instant)>,
    told: Option<Instant>,
    probed: Option<Instant>,
}

/// The transitions of the state machine. The caller supplies the time.
impl State {
    fn is_direct(&self, now: Instant) -> bool {
        self.direct
            .is_some_and(|(_, last)| now.duration_since(last) < ACK_LIFETIME)
    }

    fn in_use(&self, now: Instant) -> Option<&mpsc::Sender<Vec<u8>>> {
        let (_, stream) = self.streams.last()?;
        (!self.is_direct(now)).then_some(stream)
    }

    fn note_delivery(&mut self, now: Instant) {
        let since = if self.is_direct(now) { self.direct } else { None };
        self.direct = Some((since.map_or(now, |(since, _)| since), now));
    }

    fn is_settled(&self, now: Instant) -> bool {
        self.is_direct(now)
            && self
                .direct
                .is_some_and(|(since, _)| now.duration_since(since) >= SETTLE_TIME)
    }

    fn is_ack_due(&mut self, now: Instant) -> bool {
        !self.streams.is_empty() && is_due(&mut self.told, now, PROBE_INTERVAL)
    }

    fn is_probe_due(&mut self, now: Instant) -> bool {
        !self.streams.is_empty() && is_due(&mut self.probed, now, PROBE_INTERVAL)
    }

    fn add(&mut self, id: u64, stream: mpsc::Sender<Vec<u8>>) {
        if self.streams.is_empty() {
            // Acknowledgements from streams that have ended may be stale.
            *self = Self::default();
        }
        self.streams.push((id, stream));
    }
}

/// Whether `interval` has passed since `last`, which then becomes `now`.
pub(crate) fn is_due(last: &mut Option<Instant>, now: Instant, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| now.duration_since(last) >= interval);
    if is_due {
        *last = Some(now);
    }
    is_due
}

impl Carriers {
    /// Returns the stream to send on; `None` means UDP.
    pub fn present(&self) -> Option<mpsc::Sender<Vec<u8>>> {
        self.state.lock().in_use(Instant::now()).cloned()
    }

    /// Whether there is a stream, in use or not.
    pub fn any(&self) -> bool {
        !self.state.lock().streams.is_empty()
    }

    /// Records an authenticated UDP packet, and acknowledges it to the peer.
    pub fn heard_directly(&self) {
        let mut state = self.state.lock();
        if state.is_ack_due(Instant::now()) {
            for (_, stream) in &state.streams {
                let _ = stream.try_send(Vec::new());
            }
        }
    }

    /// Whether to try UDP again now.
    pub fn is_probe_due(&self) -> bool {
        self.state.lock().is_probe_due(Instant::now())
    }

    /// Whether UDP has got through for long enough.
    pub fn is_settled(&self) -> bool {
        self.state.lock().is_settled(Instant::now())
    }

    /// Registers a stream until the handle is dropped.
    pub fn attach(&self) -> StreamHandle<'_> {
        let (queue, packets) = mpsc::channel(QUEUE);
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.state.lock().add(id, queue);
        StreamHandle {
            carriers: self,
            id,
            packets,
        }
    }
}

/// A registered stream of a peer.
pub(crate) struct StreamHandle<'a> {
    carriers: &'a Carriers,
    id: u64,
    packets: mpsc::Receiver<Vec<u8>>,
}

impl StreamHandle<'_> {
    /// Moves packets until the stream ends, and passes received ones to the callback.
    pub async fn run(
        &mut self,
        stream: impl AsyncRead + AsyncWrite,
        mut take: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let (mut read, mut write) = tokio::io::split(stream);
        let packets = &mut self.packets;
        let sending = async {
            let mut waiting = Vec::new();
            let mut frames = Vec::new();
            while packets.recv_many(&mut waiting, 64).await > 0 {
                frames.clear();
                for packet in waiting.drain(..) {
                    let Ok(length) = u16::try_from(packet.len()) else {
                        continue;
                    };
                    frames.extend_from_slice(&length.to_be_bytes());
                    frames.extend_from_slice(&packet);
                }
                write.write_all(&frames).await?;
                write.flush().await?;
            }
            Ok(())
        };
        let carriers = self.carriers;
        let receiving = async {
            let mut packet = vec![0; usize::from(u16::MAX)];
            loop {
                let length = usize::from(read.read_u16().await?);
                if length == 0 {
                    carriers.state.lock().note_delivery(Instant::now());
                    continue;
                }
                read.read_exact(&mut packet[..length]).await?;
                take(&packet[..length]);
            }
        };
        tokio::select! {
            ended = sending => ended,
            ended = receiving => ended,
        }
    }
}

impl Drop for StreamHandle<'_> {
    fn drop(&mut self) {
        self.carriers
            .state
            .lock()
            .streams
            .retain(|(id, _)| *id != self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::DuplexStream;

    use super::{
        super::peers::{Link, Peer, Peers},
        *,
    };

    /// A state with one stream, whose other end must be kept.
    fn carried() -> (State, mpsc::Receiver<Vec<u8>>) {
        let (stream, packets) = mpsc::channel(1);
        let mut state = State::default();
        state.add(0, stream);
        (state, packets)
    }

    #[test]
    fn packets_take_the_stream_until_udp_is_heard_of_and_again_ten_seconds_after_that_ends() {
        let (mut state, _packets) = carried();
        let begin = Instant::now();
        let at = |millis| begin + Duration::from_millis(millis);
        assert!(state.in_use(at(0)).is_some());
        state.note_delivery(at(100));
        assert!(state.in_use(at(100)).is_none());
        assert!(state.in_use(at(10_099)).is_none());
        assert!(state.in_use(at(10_100)).is_some(), "not heard of for ten seconds");
        state.note_delivery(at(11_000));
        assert!(state.in_use(at(11_000)).is_none(), "and back");
        state.streams.clear();
        assert!(
            state.in_use(at(60_000)).is_none(),
            "without a stream there is UDP only"
        );
    }

    #[test]
    fn a_stream_is_given_up_after_thirty_seconds_of_udp_without_a_gap() {
        let (mut state, _packets) = carried();
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        assert!(!state.is_settled(at(100)), "never heard of");
        for seconds in [0, 2, 11, 20, 29] {
            state.note_delivery(at(seconds));
        }
        assert!(!state.is_settled(at(29)));
        assert!(state.is_settled(at(30)));
        assert!(!state.is_settled(at(39)), "heard of last ten seconds ago");
        // After a gap the count restarts.
        for seconds in [39, 48, 57, 66] {
            state.note_delivery(at(seconds));
        }
        assert!(!state.is_settled(at(68)));
        assert!(state.is_settled(at(69)));
    }

    #[test]
    fn probes_and_words_go_every_two_seconds_while_there_is_a_stream() {
        let begin = Instant::now();
        let at = |millis| begin + Duration::from_millis(millis);
        let mut bare = State::default();
        assert!(!bare.is_probe_due(at(0)) && !bare.is_ack_due(at(0)));
        let (mut state, _packets) = carried();
        let times = [0, 1, 1_999, 2_000, 3_999, 4_500, 6_499, 6_500];
        let is_due = [true, false, false, true, false, true, false, true];
        assert_eq!(times.map(|millis| state.is_probe_due(at(millis))), is_due);
        assert_eq!(
            times.map(|millis| state.is_ack_due(at(millis))),
            is_due,
            "of their own"
        );
    }

    #[test]
    fn the_first_stream_after_none_starts_without_what_was_heard_over_the_last() {
        let (mut state, _packets) = carried();
        let now = Instant::now();
        state.note_delivery(now);
        let (second, _more) = mpsc::channel(1);
        state.add(1, second);
        assert!(state.in_use(now).is_none(), "another beside it changes nothing");
        state.streams.clear();
        let (third, _more) = mpsc::channel(1);
        state.add(2, third);
        assert!(state.in_use(now).is_some());
    }

    fn link() -> Arc<Link> {
        let peer = Peer {
            name: "n1".into(),
            key: [1; 32],
            endpoint: "127.0.0.1:1".parse().unwrap(),
            range: "10.244.1.0/24".parse().unwrap(),
        };
        let peers = Peers::default().with(&[peer]);
        Arc::clone(peers.by_key(&[1; 32]).unwrap())
    }

    fn frame(packet: &[u8]) -> Vec<u8> {
        let length = u16::try_from(packet.len()).unwrap().to_be_bytes();
        [&length[..], packet].concat()
    }

    /// Runs a stream while `other` drives its far end, until that is dropped. Returns the packets received.
    async fn run_against<F: Future<Output = ()>>(
        link: &Arc<Link>,
        room: usize,
        other: impl FnOnce(DuplexStream) -> F,
    ) -> (io::ErrorKind, Vec<Vec<u8>>) {
        let (near, far) = tokio::io::duplex(room);
        let mut attached = link.carriers.attach();
        let mut taken = Vec::new();
        let run = attached.run(near, |packet| taken.push(packet.to_vec()));
        let (ended, ()) = tokio::join!(run, other(far));
        (ended.unwrap_err().kind(), taken)
    }

    #[tokio::test]
    async fn frames_arrive_whole_however_they_are_torn() {
        let packets = [vec![1], vec![2; 300], vec![3; usize::from(u16::MAX)], vec![4, 5]];
        let bytes: Vec<u8> = packets.iter().flat_map(|packet| frame(packet)).collect();
        // One byte of room: every read and write is torn.
        for room in [1, 7, 100_000] {
            let (ended, taken) = run_against(&link(), room, async |mut far| {
                far.write_all(&bytes).await.unwrap();
            })
            .await;
            assert_eq!(ended, io::ErrorKind::UnexpectedEof);
            assert!(taken == packets, "{room}");
        }
    }

    #[tokio::test]
    async fn a_frame_that_ends_early_is_not_taken() {
        let bytes = [frame(b"whole"), frame(b"torn")].concat();
        for end in 0..bytes.len() {
            let (ended, taken) = run_against(&link(), 64, async |mut far| {
                far.write_all(&bytes[..end]).await.unwrap();
            })
            .await;
            assert_eq!(ended, io::ErrorKind::UnexpectedEof, "{end}");
            let whole: &[&[u8]] = if end < frame(b"whole").len() {
                &[]
            } else {
                &[b"whole"]
            };
            assert_eq!(taken, whole, "{end}");
        }
    }

    #[tokio::test]
    async fn an_empty_frame_is_a_word_and_no_packet() {
        let link = link();
        let (near, mut far) = tokio::io::duplex(64);
        let mut attached = link.carriers.attach();
        assert!(link.carriers.present().is_some());
        far.write_all(&[frame(b""), frame(b""), frame(b"x")].concat())
            .await
            .unwrap();
        drop(far);
        let mut taken = Vec::new();
        let _ = attached.run(near, |packet| taken.push(packet.to_vec())).await;
        assert_eq!(taken, [b"x"]);
        assert!(link.carriers.any() && link.carriers.present().is_none());
        drop(attached);
        assert!(!link.carriers.any());
    }

    #[tokio::test]
    async fn what_no_frame_can_hold_is_left_out_and_the_rest_goes() {
        let link = link();
        let longest = vec![9; usize::from(u16::MAX)];
        let (_, taken) = run_against(&link, 64, async |mut far| {
            let stream = link.carriers.present().unwrap();
            for packet in [vec![8; longest.len() + 1], longest.clone()] {
                stream.try_send(packet).unwrap();
            }
            link.carriers.heard_directly();
            let expected = [frame(&longest), frame(b"")].concat();
            let mut seen = vec![0; expected.len()];
            far.read_exact(&mut seen).await.unwrap();
            assert!(seen == expected);
        })
        .await;
        assert!(taken.is_empty());
    }

    #[tokio::test]
    async fn frames_of_0_1_0_are_read_and_written() {
        const GOLDEN: &[u8] = include_bytes!("../../tests/golden/v1/packet-stream.bin");
        let packets = [b"first".to_vec(), vec![7; 300]];
        let link = link();
        let (_, taken) = run_against(&link, 64, async |mut far| {
            let stream = link.carriers.present().unwrap();
            for packet in &packets {
                stream.try_send(packet.clone()).unwrap();
            }
            link.carriers.heard_directly();
            let mut sent = vec![0; GOLDEN.len()];
            far.read_exact(&mut sent).await.unwrap();
            assert_eq!(sent, GOLDEN);
            far.write_all(GOLDEN).await.unwrap();
        })
        .await;
        assert_eq!(taken, packets);
    }
}

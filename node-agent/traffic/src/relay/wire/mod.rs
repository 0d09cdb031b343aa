//! The relay's framing. A connection between two agents carries one stream at a time, and is then reused.
//!
//! A frame is one byte of type, three bytes of length, and the payload:
//! ```text
//! O  "backend client"   open: connect to the backend on behalf of the client        dialler ─►
//! P  "address client"   pre-dial for a host listener at the address                  dialler ─►
//! A  ""                 accepted                                                     ◄─ node of the backend
//! R  errno              refused                                                      ◄─ node of the backend
//! D  bytes              data                                                         both ways
//! D  ""                 the next frame is an urgent byte                             both ways
//! E  ""                 end of data in this direction: a half-close                  both ways
//! ```
//! After an end in both directions, a refusal, or any answer to `P`, the connection can carry another stream.
//! A connection that breaks before that is a reset.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, ready},
};

use skiff_netns_proxy::remote::RemoteStream;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    sync::mpsc,
};

use super::Connection;

const OPEN: u8 = b'O';
const PREDIAL: u8 = b'P';
const ACCEPTED: u8 = b'A';
const REFUSED: u8 = b'R';
const DATA: u8 = b'D';
const END: u8 = b'E';

const HEADER_BYTES: usize = 4;
/// The largest payload of a data frame, which is all that the header can express. No reader buffers a whole
/// frame.
const MAX_DATA_BYTES: usize = 0xff_ffff;
/// The largest payload of a request or a reply, which is a line of text.
const MAX_LINE_BYTES: usize = 256;

/// The transport of frames: a [`Connection`], or any byte stream in tests.
pub(super) trait Wire: AsyncRead + AsyncWrite + Unpin {}

impl<C: AsyncRead + AsyncWrite + Unpin> Wire for C {}

/// The kind of a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Open a stream to a pod.
    Stream,
    /// Dial a backend for a connection that will arrive at a listener of the host. Refused with
    /// `ECONNREFUSED` if none accepts, `EAGAIN` while the service is unknown, and `EADDRNOTAVAIL` if the node
    /// cannot tell.
    Predial,
}

/// A request of the dialling agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub purpose: Purpose,
    pub backend: SocketAddr,
    pub client: SocketAddr,
}

fn header(kind: u8, length: usize) -> [u8; HEADER_BYTES] {
    let length = (length as u32).to_be_bytes();
    [kind, length[1], length[2], length[3]]
}

fn length_of(header: [u8; HEADER_BYTES]) -> usize {
    u32::from_be_bytes([0, header[1], header[2], header[3]]) as usize
}

fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the peer agent sent a malformed message",
    )
}

async fn write_line(connection: &mut impl Wire, kind: u8, text: &str) -> io::Result<()> {
    let mut frame = header(kind, text.len()).to_vec();
    frame.extend_from_slice(text.as_bytes());
    connection.write_all(&frame).await?;
    connection.flush().await
}

async fn read_line(connection: &mut impl Wire) -> io::Result<(u8, String)> {
    let mut head = [0; HEADER_BYTES];
    connection.read_exact(&mut head).await?;
    if length_of(head) > MAX_LINE_BYTES {
        return Err(malformed());
    }
    let mut text = vec![0; length_of(head)];
    connection.read_exact(&mut text).await?;
    Ok((head[0], String::from_utf8(text).map_err(|_| malformed())?))
}

/// Sends a request and reads the reply. The outer error is the connection's, the inner one a refusal.
pub(super) async fn ask(connection: &mut impl Wire, request: Request) -> io::Result<io::Result<()>> {
    let text = format!("{} {}", request.backend, request.client);
    let kind = match request.purpose {
        Purpose::Stream => OPEN,
        Purpose::Predial => PREDIAL,
    };
    write_line(connection, kind, &text).await?;
    match read_line(connection).await? {
        (ACCEPTED, _) => Ok(Ok(())),
        (REFUSED, text) => {
            let error = text
                .parse()
                .map_or(io::ErrorKind::Other.into(), io::Error::from_raw_os_error);
            Ok(Err(error))
        }
        _ => Err(malformed()),
    }
}

/// Reads the peer's next request.
pub(super) async fn read_request(connection: &mut impl Wire) -> io::Result<Request> {
    let (purpose, text) = match read_line(connection).await? {
        (OPEN, text) => (Purpose::Stream, text),
        (PREDIAL, text) => (Purpose::Predial, text),
        _ => return Err(malformed()),
    };
    let (backend, client) = text.split_once(' ').ok_or_else(malformed)?;
    Ok(Request {
        purpose,
        backend: backend.parse().map_err(|_| malformed())?,
        client: client.parse().map_err(|_| malformed())?,
    })
}

/// Replies to [`ask`].
pub(super) async fn answer(connection: &mut impl Wire, outcome: Result<(), &io::Error>) -> io::Result<()> {
    match outcome {
        Ok(()) => write_line(connection, ACCEPTED, "").await,
        Err(error) => {
            let number = error.raw_os_error().unwrap_or(match error.kind() {
                io::ErrorKind::TimedOut => libc::ETIMEDOUT,
                _ => libc::EHOSTUNREACH,
            });
            write_line(connection, REFUSED, &number.to_string()).await
        }
    }
}

/// An accepted stream. Dropping it after both directions have ended returns the connection for reuse;
/// otherwise the connection is closed, which the peer sees as a reset.
pub(super) struct Stream<C: Wire = Connection> {
    connection: Option<C>,
    recycle: mpsc::WeakUnboundedSender<C>,
    /// The header bytes received so far, and their count.
    head: [u8; HEADER_BYTES],
    head_length: usize,
    /// The unread payload bytes of the current frame.
    to_read: usize,
    /// Whether the current frame is an urgent byte, and whether the next one is.
    is_urgent: bool,
    next_is_urgent: bool,
    read_ended: bool,
    /// The header being sent, the offset of its first unsent byte, and the payload bytes still owed.
    to_send: [u8; HEADER_BYTES],
    sent: usize,
    to_write: usize,
    write_ended: bool,
    /// Whether TLS has accepted the end frame, so that only a flush is missing.
    end_written: bool,
}

impl<C: Wire> Stream<C> {
    pub fn new(connection: C, recycle: mpsc::WeakUnboundedSender<C>) -> Self {
        Self {
            connection: Some(connection),
            recycle,
            head: [0; HEADER_BYTES],
            head_length: 0,
            to_read: 0,
            is_urgent: false,
            next_is_urgent: false,
            read_ended: false,
            to_send: [0; HEADER_BYTES],
            sent: HEADER_BYTES,
            to_write: 0,
            write_ended: false,
            end_written: false,
        }
    }

    fn connection(&mut self) -> io::Result<Pin<&mut C>> {
        let connection = self.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(connection))
    }

    /// Reads headers up to the next data frame or the end frame.
    fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.to_read == 0 && !self.read_ended {
            let mut head = self.head;
            let mut buffer = ReadBuf::new(&mut head[self.head_length..]);
            ready!(self.connection()?.poll_read(cx, &mut buffer))?;
            let got = buffer.filled().len();
            if got == 0 {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            self.head = head;
            self.head_length += got;
            if self.head_length < HEADER_BYTES {
                continue;
            }
            self.head_length = 0;
            match self.head[0] {
                DATA if length_of(self.head) == 0 => self.next_is_urgent = true,
                DATA => {
                    self.to_read = length_of(self.head);
                    self.is_urgent = std::mem::take(&mut self.next_is_urgent);
                }
                END if length_of(self.head) == 0 => self.read_ended = true,
                _ => return Poll::Ready(Err(malformed())),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn begin_frame(&mut self, kind: u8, length: usize) {
        self.to_send = header(kind, length);
        self.sent = 0;
        self.to_write = length;
    }

    /// Records that TLS accepted `count` bytes of header and payload, and returns how many were payload.
    fn advance_write(&mut self, count: usize) -> usize {
        let of_header = count.min(HEADER_BYTES - self.sent);
        self.sent += of_header;
        let data = count - of_header;
        self.to_write -= data;
        data
    }
}

impl<C: Wire> AsyncRead for Stream<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(this.poll_head(cx))?;
        if this.read_ended {
            return Poll::Ready(Ok(()));
        }
        // Read no further than the end of this frame.
        let room = this.to_read.min(buffer.remaining());
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
        ready!(this.connection()?.poll_read(cx, &mut part))?;
        let got = part.filled().len();
        if got == 0 && room > 0 {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        this.to_read -= got;
        buffer.advance(got);
        Poll::Ready(Ok(()))
    }
}

impl<C: Wire> AsyncWrite for Stream<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        loop {
            if this.sent == HEADER_BYTES && this.to_write == 0 {
                this.begin_frame(DATA, bytes.len().min(MAX_DATA_BYTES));
            }
            // The header of a frame in progress announced this many bytes; the caller never retries with
            // fewer.
            let part = &bytes[..bytes.len().min(this.to_write)];
            let head = this.to_send;
            let sent = this.sent;
            let slices = [IoSlice::new(&head[sent..]), IoSlice::new(part)];
            let count = ready!(this.connection()?.poll_write_vectored(cx, &slices))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let data = this.advance_write(count);
            if data > 0 {
                return Poll::Ready(Ok(data));
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.write_ended {
            return Poll::Ready(Ok(()));
        }
        if !this.end_written {
            if this.sent == HEADER_BYTES {
                if this.to_write > 0 {
                    // The announced payload was never written.
                    return Poll::Ready(Err(io::ErrorKind::InvalidInput.into()));
                }
                this.begin_frame(END, 0);
            }
            while this.sent < HEADER_BYTES {
                let head = this.to_send;
                let sent = this.sent;
                let count = ready!(this.connection()?.poll_write(cx, &head[sent..]))?;
                if count == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                this.advance_write(count);
            }
            this.end_written = true;
        }
        ready!(this.connection()?.poll_flush(cx))?;
        this.write_ended = true;
        Poll::Ready(Ok(()))
    }
}

impl<C: Wire + Send> RemoteStream for Stream<C> {
    fn mark_urgent(&mut self) {
        self.begin_frame(DATA, 0);
    }

    fn is_urgent(&self) -> bool {
        self.is_urgent && self.to_read == 0
    }
}

impl<C: Wire> Drop for Stream<C> {
    fn drop(&mut self) {
        if self.read_ended
            && self.write_ended
            && let (Some(connection), Some(recycle)) = (self.connection.take(), self.recycle.upgrade())
        {
            let _ = recycle.send(connection);
        }
    }
}

#[cfg(test)]
mod golden;
#[cfg(test)]
mod tls_tests;

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;

    use skiff_netns_proxy::{relay::ByteCounts, remote};
    use skiff_sys::net::is_at_urgent_mark;
    use socket2::SockRef;
    use tokio::{
        io::{DuplexStream, duplex},
        net::TcpStream,
    };

    use super::{super::testing::pair, *};

    const REQUEST: Request = Request {
        purpose: Purpose::Stream,
        backend: SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 244, 1, 2)), 80),
        client: SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 244, 0, 9)), 5000),
    };

    fn frame(kind: u8, data: &[u8]) -> Vec<u8> {
        [&header(kind, data.len()), data].concat()
    }

    /// Returns a stream whose peer sends these bytes and closes, and the channel that its connection returns
    /// to.
    async fn fed(bytes: &[u8]) -> (Stream<DuplexStream>, Recycler) {
        let (near, mut far) = duplex(bytes.len().max(1));
        far.write_all(bytes).await.unwrap();
        let recycle = Recycler::default();
        (Stream::new(near, recycle.sender.downgrade()), recycle)
    }

    struct Recycler {
        sender: mpsc::UnboundedSender<DuplexStream>,
        receiver: mpsc::UnboundedReceiver<DuplexStream>,
    }

    impl Default for Recycler {
        fn default() -> Self {
            let (sender, receiver) = mpsc::unbounded_channel();
            Self { sender, receiver }
        }
    }

    async fn read_all(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let (mut stream, _home) = fed(bytes).await;
        let mut data = Vec::new();
        stream.read_to_end(&mut data).await?;
        Ok(data)
    }

    #[tokio::test]
    async fn streams_follow_each_other_over_one_connection_however_it_tears_the_frames() {
        let long: Vec<u8> = (0..200_000).map(|i| i as u8).collect();
        for room in [1, 5, 1 << 20] {
            let (mut near, mut far) = duplex(room);
            for data in [&long[..], b"", b"x"] {
                let mut here = Recycler::default();
                let mut there = Recycler::default();
                let (read_request, answered) = tokio::join!(ask(&mut near, REQUEST), async {
                    assert_eq!(read_request(&mut far).await.unwrap(), REQUEST);
                    answer(&mut far, Ok(())).await
                });
                answered.unwrap();
                read_request.unwrap().unwrap();
                let mut dialler = Stream::new(near, here.sender.downgrade());
                let mut server = Stream::new(far, there.sender.downgrade());
                let mut to_server = Vec::new();
                let mut to_dialler = Vec::new();
                tokio::join!(
                    async {
                        dialler.write_all(data).await.unwrap();
                        dialler.shutdown().await.unwrap();
                        dialler.read_to_end(&mut to_dialler).await.unwrap();
                    },
                    async {
                        // The client half-closes, and the response is sent after the end of the request.
                        server.read_to_end(&mut to_server).await.unwrap();
                        server.write_all(b"seen").await.unwrap();
                        server.shutdown().await.unwrap();
                    }
                );
                assert!(to_server == data, "{room}");
                assert_eq!(to_dialler, b"seen");
                drop((dialler, server));
                near = here.receiver.try_recv().expect("home again");
                far = there.receiver.try_recv().expect("home again");
            }
        }
    }

    #[tokio::test]
    async fn a_stream_that_is_cut_anywhere_before_its_end_is_a_reset() {
        let whole = [
            frame(DATA, b"some"),
            frame(DATA, b""),
            frame(DATA, b" data"),
            frame(END, b""),
        ]
        .concat();
        assert_eq!(read_all(&whole).await.unwrap(), b"some data");
        for end in 0..whole.len() {
            let error = read_all(&whole[..end]).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{end}");
        }
    }

    #[tokio::test]
    async fn an_urgent_byte_is_a_frame_behind_an_empty_one() {
        let frames = [&b"before"[..], b"", b"!", b"after"].map(|data| frame(DATA, data));
        let (near, mut far) = duplex(1 << 10);
        let mut stream = Stream::new(near, Recycler::default().sender.downgrade());
        stream.write_all(b"before").await.unwrap();
        stream.mark_urgent();
        stream.write_all(b"!").await.unwrap();
        stream.write_all(b"after").await.unwrap();
        drop(stream);
        let mut sent = Vec::new();
        far.read_to_end(&mut sent).await.unwrap();
        assert_eq!(sent, frames.concat());
        let (mut stream, _home) = fed(&sent).await;
        for byte in *b"before!after" {
            assert_eq!(stream.read_u8().await.unwrap(), byte);
            assert_eq!(stream.is_urgent(), byte == b'!', "{}", char::from(byte));
        }
    }

    /// Sends an urgent byte amid ordinary data, and checks that the other side finds it.
    async fn send_urgent(from: &mut TcpStream, to: &mut TcpStream) {
        SockRef::from(&*to).set_out_of_band_inline(true).unwrap();
        for _ in 0..10 {
            from.write_all(b"before").await.unwrap();
            SockRef::from(&*from).send_out_of_band(b"!").unwrap();
            from.write_all(b"after").await.unwrap();
            let mut text = [0; 12];
            to.read_exact(&mut text[..6]).await.unwrap();
            // The urgent mark arrives with the byte.
            to.peek(&mut [0]).await.unwrap();
            assert!(is_at_urgent_mark(to.as_fd()).unwrap());
            to.read_exact(&mut text[6..]).await.unwrap();
            assert_eq!(&text, b"before!after");
        }
    }

    #[tokio::test]
    async fn urgent_bytes_stay_urgent_and_in_their_place_on_their_way_between_nodes() {
        for room in [1, 1 << 20] {
            let (mut client, accepted) = pair().await;
            let (dialled, mut server) = pair().await;
            let (here, there) = duplex(room);
            let recycle = Recycler::default();
            let carry = async |socket: TcpStream, connection| {
                let stream = Stream::new(connection, recycle.sender.downgrade());
                remote::relay(&socket, Box::new(stream), &ByteCounts::default()).await
            };
            let talk = async {
                send_urgent(&mut client, &mut server).await;
                send_urgent(&mut server, &mut client).await;
            };
            tokio::select! {
                ended = carry(accepted, here) => panic!("{ended:?}"),
                ended = carry(dialled, there) => panic!("{ended:?}"),
                () = talk => {}
            }
        }
    }

    #[tokio::test]
    async fn the_longest_frame_is_read_and_frames_that_mean_nothing_are_malformed() {
        let longest = [frame(DATA, &vec![7; MAX_DATA_BYTES]), frame(END, b"")].concat();
        assert_eq!(read_all(&longest).await.unwrap().len(), MAX_DATA_BYTES);
        let odd = [
            frame(END, b"and more"),
            frame(ACCEPTED, b""),
            frame(OPEN, b"1.1.1.1:1 2.2.2.2:2"),
            vec![0; 8],
        ];
        for bytes in odd {
            let error = read_all(&bytes).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn questions_that_are_torn_too_long_or_odd_are_refused() {
        let asked_with = async |bytes: &[u8]| {
            let (mut near, mut far) = duplex(bytes.len().max(1));
            far.write_all(bytes).await.unwrap();
            drop(far);
            read_request(&mut near).await.map_err(|error| error.kind())
        };
        let good = frame(OPEN, b"10.244.1.2:80 10.244.0.9:5000");
        assert_eq!(asked_with(&good).await, Ok(REQUEST));
        for end in 0..good.len() {
            assert_eq!(
                asked_with(&good[..end]).await,
                Err(io::ErrorKind::UnexpectedEof),
                "{end}"
            );
        }
        let odd = [
            frame(OPEN, b""),
            frame(OPEN, b"10.244.1.2:80"),
            frame(OPEN, b"10.244.1.2 10.244.0.9:5000"),
            frame(OPEN, b"10.244.1.2:80 10.244.0.9:70000"),
            frame(OPEN, b"\xff\xfe \xff"),
            frame(DATA, b"10.244.1.2:80 10.244.0.9:5000"),
            // This frame is rejected by its length alone, without waiting for the payload.
            header(OPEN, MAX_LINE_BYTES + 1).to_vec(),
        ];
        for bytes in odd {
            assert_eq!(
                asked_with(&bytes).await,
                Err(io::ErrorKind::InvalidData),
                "{bytes:?}"
            );
        }
    }

    #[tokio::test]
    async fn refusals_carry_their_number_and_what_is_no_answer_is_an_error_of_the_connection() {
        let told = async |error: io::Error| {
            let (mut near, mut far) = duplex(1 << 10);
            answer(&mut far, Err(&error)).await.unwrap();
            ask(&mut near, REQUEST).await.unwrap().unwrap_err().raw_os_error()
        };
        let refused = io::Error::from_raw_os_error(libc::ECONNREFUSED);
        assert_eq!(told(refused).await, Some(libc::ECONNREFUSED));
        assert_eq!(told(io::ErrorKind::TimedOut.into()).await, Some(libc::ETIMEDOUT));
        assert_eq!(told(io::ErrorKind::Other.into()).await, Some(libc::EHOSTUNREACH));
        for (bytes, kind) in [
            (frame(DATA, b"x"), io::ErrorKind::InvalidData),
            (
                header(REFUSED, MAX_LINE_BYTES + 1).to_vec(),
                io::ErrorKind::InvalidData,
            ),
        ] {
            let (mut near, mut far) = duplex(1 << 10);
            far.write_all(&bytes).await.unwrap();
            assert_eq!(ask(&mut near, REQUEST).await.unwrap_err().kind(), kind);
        }
    }

    #[tokio::test]
    async fn only_a_stream_that_has_ended_both_ways_comes_home() {
        for (is_read, is_written) in [(false, false), (true, false), (false, true), (true, true)] {
            let (near, mut far) = duplex(1 << 10);
            far.write_all(&frame(END, b"")).await.unwrap();
            let mut recycle = Recycler::default();
            let mut stream = Stream::new(near, recycle.sender.downgrade());
            if is_read {
                assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
            }
            if is_written {
                stream.shutdown().await.unwrap();
            }
            drop(stream);
            assert_eq!(recycle.receiver.try_recv().is_ok(), is_read && is_written);
        }
    }
}

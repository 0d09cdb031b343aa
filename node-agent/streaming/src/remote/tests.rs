use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, duplex};

use super::*;

/// A process that exits with 3 once `end` is called, and records its calls.
#[derive(Default)]
struct Process {
    ended: tokio::sync::Notify,
    sizes: Mutex<Vec<(u16, u16)>>,
    closed: std::sync::atomic::AtomicBool,
}

impl SessionControl for Arc<Process> {
    fn resize(&self, columns: u16, rows: u16) {
        self.sizes.lock().unwrap().push((columns, rows));
    }

    fn wait(&self) -> BoxFuture<'_, Result<i32, NodeError>> {
        Box::pin(async move {
            self.ended.notified().await;
            self.ended.notify_one();
            Ok(3)
        })
    }

    fn close(&self) {
        self.closed.store(true, std::sync::atomic::Ordering::Relaxed);
    }
}

/// The data that the client has received: stdout, stderr, the final status.
type Received = (Vec<u8>, Vec<u8>, Option<String>);

#[derive(Clone, Default)]
struct Client(Arc<Mutex<Received>>, Duration);

impl Output for Client {
    fn write<'a>(&'a mut self, channel: Channel, bytes: &'a [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            tokio::time::sleep(self.1).await;
            let mut seen = self.0.lock().unwrap();
            match channel {
                Channel::Stdout => seen.0.extend_from_slice(bytes),
                Channel::Stderr => seen.1.extend_from_slice(bytes),
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a mut self, outcome: &'a Outcome) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.0.lock().unwrap().2 = Some(outcome.status.clone());
            Ok(())
        })
    }
}

#[tokio::test(start_paused = true)]
async fn all_output_arrives_before_the_exit_code() {
    let process = Arc::new(Process::default());
    let (mut stdout, their_stdout) = duplex(64);
    let (mut stderr, their_stderr) = duplex(64);
    let (their_stdin, mut stdin) = duplex(64);
    let session = Session {
        stdin: Some(Box::new(their_stdin)),
        stdout: Some(Box::new(their_stdout)),
        stderr: Some(Box::new(their_stderr)),
        control: Box::new(process.clone()),
    };
    let (sender, inputs) = mpsc::channel(4);
    // A slow reader: its output takes many times the drain timeout.
    let client = Client(Arc::default(), DRAIN_TIMEOUT * 2);
    let running = tokio::spawn(run(session, inputs, client.clone()));
    sender
        .send(Input::Stdin(Bytes::from_static(b"in")))
        .await
        .unwrap();
    sender.send(Input::Resize(80, 24)).await.unwrap();
    sender.send(Input::StdinEnd).await.unwrap();
    let mut received = String::new();
    stdin.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "in");
    // Ends before all of its output has been read.
    process.ended.notify_one();
    stdout.write_all(&[b'o'; 100_000]).await.unwrap();
    stderr.write_all(b"err").await.unwrap();
    drop((stdout, stderr));
    running.await.unwrap();
    let seen = client.0.lock().unwrap();
    assert_eq!((seen.0.len(), &seen.1[..]), (100_000, &b"err"[..]));
    let status = concat!(
        r#"{"metadata":{},"status":"Failure","message":"command terminated with non-zero exit code: exit status 3","#,
        r#""reason":"NonZeroExitCode","details":{"causes":[{"reason":"ExitCode","message":"3"}]}}"#
    );
    assert_eq!(seen.2.as_deref(), Some(status));
    assert_eq!(*process.sizes.lock().unwrap(), [(80, 24)]);
}

#[tokio::test(start_paused = true)]
async fn a_descendant_that_keeps_the_output_open_does_not_hold_the_client() {
    let process = Arc::new(Process::default());
    let (stdout, their_stdout) = duplex(64);
    let session = Session {
        stdin: None,
        stdout: Some(Box::new(their_stdout)),
        stderr: None,
        control: Box::new(process.clone()),
    };
    let (_sender, inputs) = mpsc::channel(4);
    let client = Client::default();
    process.ended.notify_one();
    run(session, inputs, client.clone()).await;
    assert!(client.0.lock().unwrap().2.is_some());
    drop(stdout);
}

#[tokio::test]
async fn errors_overtake_output_that_is_there_as_well() {
    struct Order(Vec<Channel>);

    impl Output for Order {
        fn write<'a>(&'a mut self, channel: Channel, _: &'a [u8]) -> BoxFuture<'a, io::Result<()>> {
            Box::pin(async move {
                self.0.push(channel);
                Ok(())
            })
        }

        fn finish<'a>(&'a mut self, _: &'a Outcome) -> BoxFuture<'a, io::Result<()>> {
            Box::pin(async move { Ok(()) })
        }
    }

    // The check is repeated, because a random order would sometimes be the right one.
    for _ in 0..20 {
        let mut order = Order(Vec::new());
        let [mut stdout, mut stderr]: [Source; 2] =
            [b"out", b"err"].map(|text| Some(BatchReader::new(Box::new(&text[..]) as _, PAYLOAD_BYTES)));
        copy_out(&mut stdout, &mut stderr, async {}, || false, &mut order)
            .await
            .unwrap();
        assert_eq!(order.0, [Channel::Stderr, Channel::Stdout]);
    }
}

#[tokio::test]
async fn a_client_that_leaves_hangs_up_the_process() {
    let process = Arc::new(Process::default());
    let (_stdout, their_stdout) = duplex(64);
    let session = Session {
        stdin: None,
        stdout: Some(Box::new(their_stdout)),
        stderr: None,
        control: Box::new(process.clone()),
    };
    let (sender, inputs) = mpsc::channel(4);
    drop(sender);
    run(session, inputs, Client::default()).await;
    assert!(process.closed.load(std::sync::atomic::Ordering::Relaxed));
}

#[test]
fn the_query_of_the_kubelet_and_of_the_api_ask_for_the_same() {
    let api = wanted(&Query::parse("command=ls&stdin=true&stdout=true&stderr=true"));
    let kubelet = wanted(&Query::parse("command=ls&input=1&output=1&error=1"));
    assert_eq!(api, kubelet);
    assert!(
        !wanted(&Query::parse("stderr=true&tty=true")).stderr,
        "a terminal has one output"
    );
    assert!(matches!(
        size(br#"{"Width":80,"Height":24}"#),
        Some(Input::Resize(80, 24))
    ));
    assert!(size(b"{}").is_none());
    assert!(size(br#"{"$serde_json::private::RawValue":"{\"Width\":80,\"Height\":24}"}"#).is_none());
}

struct Closed;

impl Output for Closed {
    fn write<'a>(&'a mut self, _: Channel, _: &'a [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { Err(io::ErrorKind::BrokenPipe.into()) })
    }

    fn probe(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { Err(io::ErrorKind::BrokenPipe.into()) })
    }

    fn finish<'a>(&'a mut self, _: &'a Outcome) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { Err(io::ErrorKind::BrokenPipe.into()) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_process_that_reads_no_input_is_hung_up_when_its_client_has_left() {
    let process = Arc::new(Process::default());
    let (_stdout, their_stdout) = duplex(64);
    let (their_stdin, _stdin) = duplex(64);
    let session = Session {
        stdin: Some(Box::new(their_stdin)),
        stdout: Some(Box::new(their_stdout)),
        stderr: None,
        control: Box::new(process.clone()),
    };
    let (sender, inputs) = mpsc::channel(4);
    sender.send(Input::Stdin(vec![0; 1000].into())).await.unwrap();
    tokio::time::timeout(INPUT_TIMEOUT * 2, run(session, inputs, Closed))
        .await
        .unwrap();
    assert!(process.closed.load(Relaxed));
}

#[tokio::test(start_paused = true)]
async fn the_input_of_a_client_that_has_left_is_delivered_within_the_timeout() {
    for (pause, delivered) in [(INPUT_TIMEOUT / 2, 1000), (INPUT_TIMEOUT * 2, 64)] {
        let (mut stdout, their_stdout) = duplex(64);
        let (their_stdin, mut stdin) = duplex(64);
        let session = Session {
            stdin: Some(Box::new(their_stdin)),
            stdout: Some(Box::new(their_stdout)),
            stderr: None,
            control: Box::new(Arc::new(Process::default())),
        };
        let (sender, inputs) = mpsc::channel(4);
        sender.send(Input::Stdin(vec![0; 1000].into())).await.unwrap();
        drop(sender);
        let running = tokio::spawn(run(session, inputs, Closed));
        stdout.write_all(&[0; 1000]).await.unwrap();
        tokio::time::sleep(pause).await;
        assert_eq!(stdin.read_to_end(&mut Vec::new()).await.unwrap(), delivered);
        running.await.unwrap();
    }
}

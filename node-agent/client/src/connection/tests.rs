//! The transport against an HTTP/2 server in memory. The clock is paused, so a timeout passes only when
//! nothing else can happen.

use std::{convert::Infallible, future::pending, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, future::join_all, stream};
use http_body_util::StreamBody;
use hyper::{
    body::{Frame, Incoming},
    server::conn::http2::Builder,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{ServerConfig, pki_types::PrivatePkcs8KeyDer};
use tokio::{
    io::DuplexStream,
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use super::{
    http2::{MAX_STREAMS, STREAM_WINDOW},
    *,
};

const LEASE: &str = "/apis/coordination.k8s.io/lease";
const FLOOD: &str = "/flood?watch=true";
const QUIET: &str = "/quiet?watch=true";
const MOMENT: Duration = Duration::from_millis(1);

enum Fault {
    GoAway,
    Freeze,
    Close,
}

struct Setup {
    transport: Arc<Transport>,
    client: Client,
    /// Injects faults, with one sender per connection so far. A sender is closed when its connection has
    /// ended.
    faults: Arc<Mutex<Vec<mpsc::UnboundedSender<Fault>>>>,
}

fn client_tls() -> Arc<ClientConfig> {
    Arc::new(skiff_socket::tls::unverified_client().with_no_client_auth())
}

async fn serve(
    socket: DuplexStream,
    number: usize,
    max_streams: usize,
    mut faults: mpsc::UnboundedReceiver<Fault>,
) {
    let own = rcgen::generate_simple_self_signed([]).unwrap();
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let tls = ServerConfig::builder_with_provider(Arc::new(skiff_socket::tls::ring_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key.into());
    let socket = TlsAcceptor::from(Arc::new(tls.unwrap()))
        .accept(socket)
        .await
        .unwrap();
    let service = hyper::service::service_fn(move |request: Request<Incoming>| async move {
        assert!(
            request.headers()[header::USER_AGENT]
                .as_bytes()
                .starts_with(b"kubelet/v1.")
        );
        let chunks = match request.uri().path() {
            LEASE => stream::iter([Bytes::from(number.to_string())]).boxed(),
            "/api/v1/namespaces/default/events" => stream::empty().boxed(),
            "/flood" => stream::repeat(Bytes::from_static(&[0; 16 << 10])).boxed(),
            "/quiet" => stream::pending().boxed(),
            _ => pending().await,
        };
        Ok::<_, Infallible>(Response::new(StreamBody::new(
            chunks.map(Frame::data).map(Ok::<_, Infallible>),
        )))
    });
    let mut connection = Box::pin(
        Builder::new(TokioExecutor::new())
            .max_concurrent_streams(max_streams as u32)
            .serve_connection(TokioIo::new(socket), service),
    );
    loop {
        tokio::select! {
            _ = &mut connection => return,
            Some(fault) = faults.recv() => match fault {
                Fault::GoAway => connection.as_mut().graceful_shutdown(),
                Fault::Freeze => pending().await,
                Fault::Close => return,
            },
        }
    }
}

impl Setup {
    fn new(max_streams: usize) -> Self {
        let faults = Arc::new(Mutex::new(Vec::new()));
        let all = Arc::clone(&faults);
        let dial = move || {
            let (near, far) = tokio::io::duplex(64 << 10);
            let (sender, receiver) = mpsc::unbounded_channel();
            all.lock().push(sender);
            tokio::spawn(serve(far, all.lock().len(), max_streams, receiver));
            std::future::ready(Ok(near))
        };
        let transport = Transport::new(([127, 0, 0, 1], 1).into(), dial, client_tls);
        Self {
            client: transport.client(),
            transport,
            faults,
        }
    }

    async fn get(&self, path: &str) -> kube::Result<Body> {
        let request = Request::get(path).body(Body::empty()).unwrap();
        Ok(self.client.send(request).await?.into_body())
    }

    /// Lets all other work come to rest, renews a lease without waiting, and returns the number of the
    /// connection that it used.
    async fn renew(&self) -> Bytes {
        sleep(MOMENT).await;
        let renewal = async { self.get(LEASE).await?.collect_bytes().await };
        timeout(MOMENT, renewal).await.expect("the lease waits").unwrap()
    }

    async fn cause(&self, fault: Fault) {
        self.faults.lock().last().unwrap().send(fault).unwrap();
        sleep(MOMENT).await;
    }

    async fn open_connections(&self) -> usize {
        sleep(MOMENT).await;
        self.faults.lock().iter().filter(|one| !one.is_closed()).count()
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_waits_neither_for_unread_responses_nor_for_slow_requests() {
    let setup = Setup::new(MAX_STREAMS);
    let mut unread = Vec::new();
    for _ in 0..MAX_STREAMS - MAX_REQUESTS - 1 {
        unread.push(setup.get(FLOOD).await.unwrap());
    }
    tokio::select! {
        _ = join_all((0..100).map(|_| setup.get("/slow"))) => panic!("a slow request has ended"),
        connection = setup.renew() => assert_eq!(connection, "1"),
    }
}

/// The clock runs in this test, which has two threads.
#[tokio::test]
async fn a_lease_and_an_event_wait_neither_for_a_blocked_runtime_nor_for_its_requests() {
    let tasks = skiff_tasks::Tasks::default();
    let runtime = crate::thread::start(&tasks).await.unwrap();
    let setup = {
        let _entered = runtime.enter();
        Setup::new(MAX_STREAMS)
    };
    // This runtime opens the connection, takes all permits, and then runs no task any more.
    let _unread = setup.get(FLOOD).await.unwrap();
    let _permits = join_all((0..MAX_REQUESTS).map(|_| setup.transport.permits.acquire("default"))).await;
    let (report, answers) = std::sync::mpsc::channel();
    let transport = Arc::clone(&setup.transport);
    setup.transport.spawn_urgent(&tasks, |client| async move {
        let lease = Request::get(LEASE).body(Vec::new()).unwrap();
        let connection = client.request_text(lease).await.unwrap();
        let event = Request::post("/api/v1/namespaces/default/events").body(Vec::new());
        let (status, _) = transport.send_once(event.unwrap()).await.unwrap();
        report.send((connection, status)).unwrap();
    });
    let answer = answers.recv_timeout(Duration::from_secs(60));
    assert_eq!(answer, Ok(("1".into(), StatusCode::OK)));
}

#[test]
fn the_thread_of_the_connection_ends_with_the_runtime_that_started_it() {
    let tasks = skiff_tasks::Tasks::default();
    let agent = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let runtime = agent.block_on(crate::thread::start(&tasks)).unwrap();
    let task = runtime.spawn(pending::<()>());
    drop(agent);
    assert!(futures::executor::block_on(task).unwrap_err().is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn watches_beyond_the_servers_limit_get_another_connection_while_they_last() {
    for limit in [10, MAX_STREAMS] {
        let setup = Setup::new(limit);
        let mut watches = Vec::new();
        for _ in 0..2 * limit {
            watches.push(timeout(MOMENT, setup.get(QUIET)).await.unwrap().unwrap());
        }
        assert_eq!(setup.renew().await, "3");
        watches.truncate(1);
        assert_eq!(setup.renew().await, "1");
        assert_eq!(setup.open_connections().await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_goaway_or_a_renewal_fails_no_request_and_ends_no_watch() {
    for is_renewal in [false, true] {
        let setup = Setup::new(MAX_STREAMS);
        let mut watch = setup.get(FLOOD).await.unwrap();
        if is_renewal {
            setup.transport.reconnect();
        } else {
            setup.cause(Fault::GoAway).await;
        }
        assert_eq!(setup.renew().await, "2");
        let mut read = 0;
        while read < 2 * STREAM_WINDOW as usize {
            read += watch.frame().await.unwrap().unwrap().into_data().unwrap().len();
        }
        drop(watch);
        assert_eq!(setup.open_connections().await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_or_silent_connection_is_replaced_before_the_lease_expires() {
    for fault in [Fault::Close, Fault::Freeze] {
        let setup = Setup::new(MAX_STREAMS);
        let watch = setup.get(QUIET).await.unwrap();
        setup.cause(fault).await;
        let ended = timeout(Duration::from_secs(30), watch.collect_bytes()).await;
        assert!(ended.unwrap().is_err());
        assert_eq!(setup.renew().await, "2");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_share_an_attempt_to_connect_and_later_ones_make_another() {
    let (sender, attempts) = mpsc::unbounded_channel();
    let dial = move || {
        sender.send(()).unwrap();
        pending::<io::Result<DuplexStream>>()
    };
    let client = Transport::new(([127, 0, 0, 1], 1).into(), dial, client_tls).client();
    for round in 1..=2 {
        let start = Instant::now();
        let answers = join_all((0..10).map(|_| client.apiserver_version())).await;
        assert!(answers.iter().all(Result::is_err));
        assert_eq!((attempts.len(), start.elapsed().as_secs()), (round, 10));
    }
}

//! Tests of the loader against a simulated server.

use std::{convert::Infallible, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_protocol::ingress::secret_changes::bucket;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{loader::MAX_READS, *};

const LATENCY: Duration = Duration::from_millis(10);

#[derive(Default)]
struct Server {
    /// The data of every Secret in the namespace `blue`. No other exists.
    data: Option<Value>,
    /// Whether those Secrets have the type Opaque.
    is_opaque: bool,
    stream: Option<mpsc::UnboundedSender<Value>>,
    stream_requests: Vec<String>,
    reads: usize,
    open_reads: usize,
    most_open_reads: usize,
}

type Shared = Arc<Mutex<Server>>;

async fn answer(server: Shared, uri: String) -> Response<UnsyncBoxBody<Bytes, Infallible>> {
    let whole = |code: u16, body: Value| {
        let body = Full::new(Bytes::from(body.to_string())).boxed_unsync();
        Response::builder().status(code).body(body).unwrap()
    };
    if uri.contains("watch=true") {
        let mut server = server.lock();
        let (sender, mut lines) = mpsc::unbounded_channel();
        if !uri.contains("resourceVersion") {
            sender.send(json!({"revision": 1})).unwrap();
        }
        server.stream = Some(sender);
        server.stream_requests.push(uri);
        let frame = |line: Value| Ok(Frame::data(Bytes::from(format!("{line}\n"))));
        let frames = futures::stream::poll_fn(move |cx| lines.poll_recv(cx).map(|line| line.map(frame)));
        return Response::new(StreamBody::new(frames).boxed_unsync());
    }
    let data = {
        let mut server = server.lock();
        let asks_opaque = uri.contains("Opaque");
        server.reads += 1;
        server.open_reads += 1;
        server.most_open_reads = server.most_open_reads.max(server.open_reads);
        if uri.contains("/blue/") && asks_opaque == server.is_opaque {
            server.data.clone()
        } else {
            None
        }
    };
    sleep(LATENCY).await;
    server.lock().open_reads -= 1;
    let items = Vec::from_iter(data.map(|data| json!({"metadata": {}, "data": data})));
    whole(200, json!({"metadata": {}, "items": items}))
}

fn start() -> (Shared, Secrets) {
    let server = Shared::default();
    let shared = Arc::clone(&server);
    let service = tower::service_fn(move |request: Request<Body>| {
        let answer = answer(Arc::clone(&shared), request.uri().to_string());
        async move { Ok::<_, Infallible>(answer.await) }
    });
    let tasks = Tasks::default();
    let secrets = Secrets::new(Client::new(service, ""), &tasks);
    // Dropping the last handle would abort the loader.
    tokio::spawn(async move { tasks.essential_ended().await });
    (server, secrets)
}

/// Gives the Secrets of `blue` a new certificate that is followed by `padding` spaces, and returns it in DER.
fn rotate(server: &Shared, padding: usize) -> Vec<u8> {
    let key = rcgen::generate_simple_self_signed(["blue.test".to_owned()]).unwrap();
    let [chain, private] = [
        key.cert.pem() + &" ".repeat(padding),
        key.signing_key.serialize_pem(),
    ];
    let data = json!({"tls.crt": BASE64_STANDARD.encode(chain), "tls.key": BASE64_STANDARD.encode(private)});
    server.lock().data = Some(data);
    key.cert.der().to_vec()
}

async fn wait_until(secrets: &mut Secrets, seconds: u64, condition: impl Fn(&Secrets) -> bool) {
    let wait = async {
        while !condition(secrets) {
            secrets.changed().await;
        }
    };
    timeout(Duration::from_secs(seconds), wait).await.unwrap();
}

fn serves(secrets: &Secrets, leaf: &[u8]) -> bool {
    let loaded = secrets.loaded();
    let named = loaded.get("blue/site").and_then(SecretState::certificate);
    named.is_some_and(|named| named.certificate.leaf() == leaf)
}

/// Returns `blue/site` and, sorted before it, enough names to take five seconds for each of the two types.
fn many_names() -> BTreeSet<String> {
    let names = (0..2000).map(|number| format!("a/{number}"));
    names.chain(["blue/site".to_owned()]).collect()
}

#[tokio::test(start_paused = true)]
async fn many_names_take_few_requests_at_once_and_do_not_delay_another_namespace() {
    let (server, mut secrets) = start();
    let leaf = rotate(&server, 0);
    secrets.request(many_names());
    wait_until(&mut secrets, 1, |secrets| serves(secrets, &leaf)).await;
    assert!(!secrets.is_complete());
    wait_until(&mut secrets, 15, Secrets::is_complete).await;
    sleep(Duration::from_secs(1)).await;
    let reads = server.lock().reads;
    sleep(Duration::from_secs(100)).await;
    assert_eq!(
        server.lock().reads,
        reads,
        "nothing is read while nothing changes"
    );

    let leaf = rotate(&server, 0);
    let stream = server.lock().stream.take().unwrap();
    let change = json!({"revision": 7, "buckets": [bucket("blue/site")]});
    stream.send(change).unwrap();
    drop(stream);
    wait_until(&mut secrets, 1, |secrets| serves(secrets, &leaf)).await;
    sleep(Duration::from_secs(1)).await;
    assert!(server.lock().stream_requests[1].ends_with("resourceVersion=7"));
    assert_eq!(server.lock().most_open_reads, MAX_READS);

    secrets.request(BTreeSet::new());
    let stream = server.lock().stream.take().unwrap();
    timeout(Duration::from_secs(1), stream.closed()).await.unwrap();
    assert!(secrets.loaded().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_certificates_of_a_namespace_have_a_budget() {
    let (server, mut secrets) = start();
    rotate(&server, 1 << 20);
    secrets.request((0..33).map(|number| format!("blue/{number}")).collect());
    wait_until(&mut secrets, 10, Secrets::is_complete).await;
    let loaded = secrets.loaded();
    assert_eq!(loaded.values().filter_map(SecretState::certificate).count(), 31);
}

#[tokio::test(start_paused = true)]
async fn an_opaque_certificate_is_served() {
    let (server, mut secrets) = start();
    let leaf = rotate(&server, 0);
    server.lock().is_opaque = true;
    secrets.request(["blue/site".to_owned()].into());
    wait_until(&mut secrets, 1, Secrets::is_complete).await;
    assert!(serves(&secrets, &leaf));
}

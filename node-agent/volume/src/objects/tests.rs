use std::{
    convert::Infallible,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use futures::{FutureExt as _, StreamExt as _, channel::mpsc, future::join_all};
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use kube::client::Body;
use serde_json::{Value, json};
use skiff_protocol::mounted_objects::{MAX_OBJECTS, Subscription};

use super::*;

fn config_map(namespace: &str, name: &str) -> Object {
    Object {
        kind: Kind::ConfigMap,
        namespace: namespace.into(),
        name: name.into(),
    }
}

#[tokio::test(start_paused = true)]
async fn pods_share_one_read_per_tick_and_immutable_objects_need_none() {
    let count = Arc::new(AtomicU32::new(0));
    // Each answer holds the number of its request.
    let server = tower::service_fn(move |request: Request<Body>| {
        let number = count.fetch_add(1, Relaxed) + 1;
        let is_immutable = request.uri().path().ends_with("fixed");
        let object = json!({"metadata": {}, "immutable": is_immutable, "data": {"n": number.to_string()}});
        async move {
            tokio::time::sleep(Duration::from_millis(5)).await;
            Ok::<_, Infallible>(Response::new(Body::from(object.to_string().into_bytes())))
        }
    });
    let tasks = Tasks::default();
    let objects = Objects::start(Client::new(server, ""), &tasks);
    let get = async |name: &str, freshness| {
        let data = objects
            .get("pod", Source::Object(config_map("a", name)), freshness)
            .await;
        String::from_utf8(data.unwrap().unwrap()["n"].to_vec()).unwrap()
    };
    assert_eq!(get("fixed", Freshness::Latest).await, "1");
    assert_eq!(get("plain", Freshness::Latest).await, "2");
    assert_eq!(get("plain", Freshness::Latest).await, "3");
    for expected in ["4", "5", "6", "7"] {
        let before = Instant::now();
        objects.tick().await;
        assert!(before.elapsed() <= PERIOD);
        let pods = join_all((0..50).map(|_| get("plain", Freshness::Cached))).await;
        assert_eq!(pods, [expected; 50]);
        assert_eq!(get("fixed", Freshness::Cached).await, "1");
    }
    assert_eq!(get("fixed", Freshness::Latest).await, "8");
    // Pods that are annotated together do not wait for the tick, and share one read too.
    let annotated = Freshness::Since(Instant::now());
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(
        join_all((0..50).map(|_| get("plain", annotated))).await,
        ["9"; 50]
    );
    assert_eq!(get("fixed", annotated).await, "8");
    tokio::time::sleep(PERIOD * 4).await;
    assert!(objects.entries.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_many_names_of_one_namespace_do_not_delay_another() {
    const LATENCY: Duration = Duration::from_millis(5);
    // The mock serves as many requests at once as the agent's client sends.
    let connections = Arc::new(tokio::sync::Semaphore::new(16));
    let server = tower::service_fn(move |_: Request<Body>| {
        let connections = Arc::clone(&connections);
        async move {
            let _connection = connections.acquire().await;
            tokio::time::sleep(LATENCY).await;
            Ok::<_, Infallible>(Response::new(Body::from(br#"{"metadata": {}}"#.to_vec())))
        }
    });
    let tasks = Tasks::default();
    let objects = Objects::start(Client::new(server, ""), &tasks);
    let get = async |namespace: &str, name: usize| {
        let source = Source::Object(config_map(namespace, &name.to_string()));
        assert!(
            objects
                .get("pod", source, Freshness::Latest)
                .await
                .unwrap()
                .is_some()
        );
    };
    let other = async {
        tokio::time::sleep(LATENCY * 10).await;
        let start = Instant::now();
        get("blue", 0).await;
        start.elapsed()
    };
    let (_, waited) = tokio::join!(join_all((0..2000).map(|name| get("red", name))), other);
    assert!(waited < LATENCY * 2, "{waited:?}");
}

/// The state of a mock of the API. The data of each ConfigMap is its revision.
#[derive(Default)]
struct Server {
    revisions: HashMap<String, Revision>,
    /// The code with which reads fail.
    read_failure: Option<u16>,
    /// The code with which subscriptions fail.
    stream_failure: Option<u16>,
    /// The time that a subscription takes to arrive.
    stream_latency: Duration,
    stream: Option<(Subscription, mpsc::UnboundedSender<Value>)>,
    reads: usize,
    subscriptions: usize,
}

impl Server {
    /// Writes an object, or deletes it if the revision is `ABSENT`.
    fn set(&mut self, name: &str, revision: Revision) {
        self.revisions.insert(name.into(), revision);
        if let Some((subscription, lines)) = &self.stream {
            let objects = subscription.iter().map(|(object, _)| object);
            let changed = Vec::from_iter(objects.filter(|object| object.name == name));
            let _ = lines.unbounded_send(json!(changed));
        }
    }

    fn revision(&self, name: &str) -> Revision {
        self.revisions.get(name).copied().unwrap_or(ABSENT)
    }

    /// Answers a read, or a subscription if the request has a body.
    fn answer(&mut self, path: &str, body: &[u8]) -> (u16, mpsc::UnboundedReceiver<Value>) {
        let (sender, lines) = mpsc::unbounded();
        let send = |line| sender.unbounded_send(line).unwrap();
        let failure = if body.is_empty() {
            self.reads += 1;
            let revision = self.revision(path.rsplit('/').next().unwrap());
            let failure = self.read_failure.or((revision == ABSENT).then_some(404));
            if failure.is_none() {
                let text = revision.to_string();
                send(json!({"metadata": {"resourceVersion": text}, "data": {"n": text}}));
            }
            failure
        } else {
            self.subscriptions += 1;
            if self.stream_failure.is_none() {
                let subscription: Subscription = serde_json::from_slice(body).unwrap();
                let all = subscription.iter();
                let outdated = all.filter(|(object, held)| self.revision(&object.name) != *held);
                send(json!(Vec::from_iter(outdated.map(|(object, _)| object))));
                self.stream = Some((subscription, sender.clone()));
            }
            self.stream_failure
        };
        if let Some(code) = failure {
            let reason = if code == 404 { "NotFound" } else { "" };
            send(json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason}));
        }
        (failure.unwrap_or(200), lines)
    }
}

/// A cache that follows a mock of the API.
struct Node {
    server: Arc<Mutex<Server>>,
    objects: Arc<Objects>,
    _tasks: Tasks,
}

impl Node {
    fn start() -> Self {
        let server = Arc::<Mutex<Server>>::default();
        let shared = Arc::clone(&server);
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = Arc::clone(&shared);
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect_bytes().await.unwrap();
                if !body.is_empty() {
                    let latency = server.lock().stream_latency;
                    sleep(latency).await;
                }
                let (code, lines) = server.lock().answer(head.uri.path(), &body);
                let frame = |line| Ok::<_, Infallible>(Frame::data(Bytes::from(format!("{line}\n"))));
                Response::builder()
                    .status(code)
                    .body(StreamBody::new(lines.map(frame)))
            }
        });
        let tasks = Tasks::default();
        let objects = Objects::start(Client::new(service, ""), &tasks);
        tasks.spawn(changes::follow(Arc::clone(&objects)));
        let heart = Arc::clone(&server);
        tasks.spawn(async move {
            loop {
                sleep(PERIOD).await;
                heart.lock().set("", ABSENT);
            }
        });
        Self {
            server,
            objects,
            _tasks: tasks,
        }
    }

    /// Returns the revision that a pod sees of the object `name`. The pod has the same name.
    async fn get(&self, name: &str, freshness: Freshness) -> Revision {
        let source = Source::Object(config_map("a", name));
        let data = self.objects.get(name, source, freshness).await.unwrap();
        data.map_or(ABSENT, |data| {
            str::from_utf8(&data["n"]).unwrap().parse().unwrap()
        })
    }

    /// Lets time pass, and returns the revision that a pod sees then, if it was woken.
    async fn woken_after(&self, millis: u64, name: &str) -> Option<Revision> {
        sleep(Duration::from_millis(millis)).await;
        self.objects.changes_for(name).notified().now_or_never()?;
        Some(self.get(name, Freshness::Cached).await)
    }

    /// Returns the numbers of reads and of subscriptions since the last call.
    fn requests(&self) -> (usize, usize) {
        let server = &mut *self.server.lock();
        (
            std::mem::take(&mut server.reads),
            std::mem::take(&mut server.subscriptions),
        )
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_wakes_only_its_pods_and_an_idle_node_sends_no_request() {
    let node = Node::start();
    sleep(PERIOD).await;
    assert_eq!(node.requests(), (0, 0));
    node.server.lock().set("one", 1);
    assert_eq!(node.get("one", Freshness::Latest).await, 1);
    assert_eq!(node.woken_after(100, "one").await, None);
    // The second object appears before the stream follows it.
    assert_eq!(node.get("two", Freshness::Latest).await, ABSENT);
    for revision in [2, 3, ABSENT, 4] {
        node.server.lock().set("two", revision);
        assert_eq!(node.woken_after(110, "two").await, Some(revision));
    }
    assert_eq!(node.woken_after(0, "one").await, None);
    assert_eq!(node.requests(), (6, 2));
    for _ in 0..10 {
        node.objects.tick().await;
        assert_eq!(node.get("two", Freshness::Cached).await, 4);
    }
    assert_eq!(node.requests(), (0, 0));
    sleep(PERIOD * 4).await;
    assert!(node.objects.entries.lock().is_empty() && node.objects.signals.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn no_change_is_lost_to_a_failed_read_a_broken_stream_or_a_restore() {
    let node = Node::start();
    node.server.lock().set("m", 1);
    node.get("m", Freshness::Latest).await;
    assert_eq!(node.woken_after(100, "m").await, None);
    node.server.lock().read_failure = Some(500);
    node.server.lock().set("m", 2);
    assert_eq!(node.woken_after(1000, "m").await, None);
    assert_eq!(node.get("m", Freshness::Cached).await, 1);
    node.server.lock().read_failure = None;
    assert_eq!(node.woken_after(2000, "m").await, Some(2));
    for revision in [3, 1] {
        node.server.lock().stream = None;
        node.server.lock().stream_failure = Some(503);
        node.server.lock().set("m", revision);
        assert_eq!(node.woken_after(10_000, "m").await, None);
        node.server.lock().stream_failure = None;
        assert_eq!(node.woken_after(3100, "m").await, Some(revision));
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_that_comes_and_goes_while_a_stream_opens_does_not_stay() {
    let node = Node::start();
    node.server.lock().stream_latency = Duration::from_secs(1);
    assert_eq!(node.get("m", Freshness::Latest).await, ABSENT);
    sleep(Duration::from_millis(500)).await;
    node.server.lock().set("m", 1);
    assert_eq!(node.get("m", Freshness::Latest).await, 1);
    node.server.lock().set("m", ABSENT);
    assert_eq!(node.woken_after(600, "m").await, Some(ABSENT));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_changes_costs_ten_reads_a_second_and_delays_no_other_object() {
    let node = Node::start();
    for name in ["busy", "calm"] {
        node.get(name, Freshness::Latest).await;
    }
    sleep(Duration::from_millis(100)).await;
    node.requests();
    for revision in 1..=1000 {
        node.server.lock().set("busy", revision);
        sleep(Duration::from_millis(1)).await;
    }
    node.server.lock().set("calm", 1);
    assert_eq!(node.woken_after(1, "calm").await, Some(1));
    assert_eq!(node.woken_after(200, "busy").await, Some(1000));
    assert!(node.requests().0 <= 13);
}

#[tokio::test(start_paused = true)]
async fn objects_are_polled_if_the_server_refuses_the_stream() {
    let node = Node::start();
    node.server.lock().stream_failure = Some(403);
    node.get("m", Freshness::Latest).await;
    for revision in 1..=5 {
        node.server.lock().set("m", revision);
        node.objects.tick().await;
        assert_eq!(node.get("m", Freshness::Cached).await, revision);
    }
    let (reads, subscriptions) = node.requests();
    assert!(reads == 6 && subscriptions <= 6, "{reads} {subscriptions}");
}

#[tokio::test(start_paused = true)]
async fn the_many_names_of_one_namespace_do_not_crowd_another_out_of_the_stream() {
    let node = Node::start();
    let many = (0..MAX_OBJECTS).map(|name| config_map("a", &name.to_string()));
    let impossible = config_map("z", &"x".repeat(254));
    for object in many.chain([config_map("z", "m"), impossible.clone()]) {
        let absent = Snapshot {
            revision: Some(ABSENT),
            ..Snapshot::default()
        };
        let entry = node.objects.entry("pod", Source::Object(object));
        node.objects.store(&entry, absent, Instant::now());
    }
    sleep(Duration::from_secs(10)).await;
    assert_eq!(node.requests(), (0, 1));
    let (subscription, _) = node.server.lock().stream.take().unwrap();
    assert_eq!(subscription.len(), MAX_OBJECTS);
    assert!(subscription.contains(&(config_map("z", "m"), ABSENT)));
    assert!(!subscription.contains(&(impossible, ABSENT)));
}

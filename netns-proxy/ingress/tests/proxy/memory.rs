//! The memory that clients and namespaces can make the proxy hold.

use std::{
    future::pending,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skiff_ingress::{
    AuthServer, Challenges, ExternalAuth, Filter, Guards, PathMatch, PathRewrite, Pattern, Rule, Upstream,
};
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpSocket, TcpStream},
};

use crate::{
    backends::{Backend, until_closed},
    fixture::{
        Client, Fixture, eventually, group, prefix, read_head, request, route, ruled, soon, table, text,
    },
};

const MEMORY: usize = 4 << 20;
/// A lone client may hold a quarter of what it leaves free.
const SHARE: usize = MEMORY / 5;
/// The paths at which requests wait: for an ACME challenge, an authentication server, and a backend, which
/// includes a wake.
const WAITING_PATHS: [&str; 3] = ["/.well-known/acme-challenge/token", "/guarded", "/silent"];

/// Counts the requests that have come to wait, and answers none.
#[derive(Default)]
struct Waiting(AtomicUsize);

impl Challenges for Waiting {
    fn answer<'a>(&'a self, _: &'a str, _: &'a str, _: Option<IpAddr>) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            self.0.fetch_add(1, SeqCst);
            pending().await
        })
    }
}

struct Site {
    fixture: Fixture,
    waiting: Arc<Waiting>,
    _backends: [Backend; 2],
}

impl Site {
    async fn start() -> Self {
        let waiting = Arc::<Waiting>::default();
        let counted = Arc::clone(&waiting);
        let silent = Backend::start(move |request| {
            counted.0.fetch_add(1, SeqCst);
            async move {
                let _unread = request;
                pending().await
            }
        })
        .await;
        let web = Backend::start(|request| async move {
            let length = request.uri().query().map_or(0, |length| length.parse().unwrap());
            Response::new(text(vec![b'a'; length]))
        })
        .await;
        let fixture = Fixture::with(&[web.address], |config| config.memory = MEMORY);
        let external = ExternalAuth {
            server: AuthServer::Group(Upstream::plain("silent"), "auth.test".parse().unwrap()),
            method: Method::GET,
            target: "/".parse().unwrap(),
            return_to: "/".parse().unwrap(),
            sign_in: None,
            response_headers: Vec::new(),
            always_set_cookie: false,
        };
        let guards = Guards {
            external: Some(external),
            ..Guards::default()
        };
        fixture.proxy.set_table(table([
            route("", prefix("/"), "web"),
            route("", prefix("/silent"), "silent"),
            ruled(prefix("/guarded"), |rule| rule.guards = Some(Arc::new(guards))),
        ]));
        fixture
            .proxy
            .set_backends("silent", group(&[silent.address], &[]));
        fixture.proxy.set_challenges(waiting.clone());
        Self {
            fixture,
            waiting,
            _backends: [silent, web],
        }
    }

    async fn connect(&self, client: u8) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, client], 0).into()).unwrap();
        socket.connect(self.fixture.http).await.unwrap()
    }

    fn metric(&self, name: &str) -> usize {
        let metrics = self.fixture.proxy.metrics().into_text();
        let name = format!("skiff_ingress_memory_{name} ");
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(&name))
            .unwrap()
            .parse()
            .unwrap()
    }

    async fn assert_serves_large_cookies(&self, client: u8) {
        let mut client = Client::over(self.connect(client).await, true).await;
        let cookies = (0..40).fold(request("GET"), |request, _| {
            request.header("cookie", "a".repeat(400))
        });
        assert_eq!(client.fetch(cookies).await.0, 200);
    }
}

#[tokio::test]
async fn generated_floods_hold_one_share_wherever_they_wait_and_leave_room_for_others() {
    let site = Site::start().await;
    for seed in 0..12 {
        let random = &mut StdRng::seed_from_u64(seed);
        let path = WAITING_PATHS[seed as usize % 3];
        let is_http2 = seed % 2 == 0;
        let fields = random.random_range(1..60);
        let length = random.random_range(20_000..50_000);
        let mut responses = Vec::new();
        let count = 2 * SHARE / length;
        let mut shared = None;
        site.waiting.0.store(0, SeqCst);
        let refusals = site.metric("refusals_total");
        for _ in 0..count {
            let client = match shared.take() {
                Some(sender) => Client::Http2(sender),
                None => Client::over(site.connect(2).await, is_http2).await,
            };
            let head = request("GET").uri(format!("http://app.test{path}"));
            let head = (0..fields).fold(head, |head, _| head.header("cookie", "a".repeat(length / fields)));
            let request = head.body(text("")).unwrap();
            responses.push(match client {
                Client::Http1(mut sender) => tokio::spawn(sender.send_request(request)),
                Client::Http2(mut sender) => {
                    shared = random.random_bool(0.8).then(|| sender.clone());
                    tokio::spawn(sender.send_request(request))
                }
            });
        }
        // Each request waits, gets 503, or loses its connection while its head is read.
        let ended = || responses.iter().filter(|response| response.is_finished()).count();
        eventually(|| site.waiting.0.load(SeqCst) + ended() >= count).await;
        let waiting = count - ended();
        let held = site.metric("bytes");
        assert!(
            held <= SHARE && waiting * length <= SHARE,
            "seed {seed}: {waiting} hold {held}"
        );
        assert!(
            site.waiting.0.load(SeqCst) > 0 && site.metric("refusals_total") > refusals,
            "seed {seed}"
        );
        site.assert_serves_large_cookies(3).await;
        responses.iter().for_each(|response| response.abort());
        drop(shared);
        eventually(|| site.metric("bytes") == 0).await;
    }
}

#[tokio::test]
async fn heads_that_never_end_count_from_their_first_byte() {
    let site = Site::start().await;
    let head = format!("GET / HTTP/1.1\r\ncookie: {}", "a".repeat(60_000));
    let mut streams = Vec::new();
    for _ in 0..40 {
        let mut stream = site.connect(2).await;
        let _ = stream.write_all(head.as_bytes()).await;
        streams.push(stream);
    }
    let closing: FuturesUnordered<_> = streams.iter_mut().map(until_closed).collect();
    assert_eq!(closing.take(20).count().await, 20);
    assert!(site.metric("bytes") <= SHARE);
    site.assert_serves_large_cookies(3).await;
    drop(streams);
    eventually(|| site.metric("bytes") == 0).await;
}

#[tokio::test]
async fn http2_bodies_count_only_while_nothing_reads_them() {
    let site = Site::start().await;
    let echo = Backend::start(|request| async move {
        let length = request.into_body().collect().await.unwrap().to_bytes().len();
        Response::new(text(length.to_string()))
    })
    .await;
    site.fixture
        .proxy
        .set_backends("web", group(&[echo.address], &[]));
    let Client::Http2(mut sender) = site.fixture.client(true).await else {
        unreachable!()
    };
    let upload = |path: &str, length| {
        request("POST")
            .uri(format!("http://app.test{path}"))
            .body(text(vec![0; length]))
            .unwrap()
    };
    let read = soon(sender.send_request(upload("/", 2 * MEMORY))).await.unwrap();
    assert_eq!((read.status().as_u16(), site.metric("refusals_total")), (200, 0));
    let mut unread: FuturesUnordered<_> = (0..4)
        .map(|_| sender.send_request(upload("/guarded", 400_000)))
        .collect();
    // The share runs out either at the head of a request, which gets 503, or in a body, which ends the
    // connection.
    if let Ok(response) = soon(unread.next()).await.unwrap() {
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    }
    assert!(site.metric("bytes") <= SHARE && site.metric("refusals_total") > 0);
    drop((unread, read, sender));
    eventually(|| site.metric("bytes") == 0).await;
}

#[tokio::test]
async fn http2_responses_that_a_client_does_not_read_are_bounded() {
    let site = Site::start().await;
    let Client::Http2(mut sender) = Client::over(site.connect(2).await, true).await else {
        unreachable!()
    };
    let download = |_| {
        sender.send_request(
            request("GET")
                .uri("http://app.test/?300000")
                .body(text(""))
                .unwrap(),
        )
    };
    let responses = soon(futures::future::join_all((0..150).map(download))).await;
    eventually(|| site.metric("refusals_total") > 0).await;
    assert!(site.metric("bytes") <= MEMORY / 2 + SHARE);
    let mut other = Client::over(site.connect(3).await, true).await;
    assert_eq!(
        other
            .fetch(request("GET").uri("http://app.test/?50000"))
            .await
            .1
            .len(),
        50_000
    );
    drop((responses, sender, other));
    eventually(|| site.metric("bytes") == 0).await;
}

#[tokio::test]
async fn http2_response_heads_that_a_client_does_not_read_are_bounded() {
    let site = Site::start().await;
    let redirect = Filter::RedirectTo(StatusCode::FOUND, "$request_uri".repeat(16).parse().unwrap());
    site.fixture
        .proxy
        .set_table(table([ruled(prefix("/"), |rule| rule.filters.push(redirect))]));
    // The frames are written by hand, because a library would read the responses. Each gets 48 KB of
    // `Location`.
    let frame = |kind: u8, flags: u8, stream: u32, data: &[u8]| {
        [
            &(data.len() as u32).to_be_bytes()[1..],
            &[kind, flags],
            &stream.to_be_bytes(),
            data,
        ]
        .concat()
    };
    let head = [&b"\x82\x86\x01\x01a\x04\x7f\xb9\x16/"[..], &[b'a'; 2999]].concat();
    let mut streams = Vec::new();
    for _ in 0..4 {
        let mut stream = site.connect(2).await;
        stream
            .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, b"")].concat())
            .await
            .unwrap();
        for number in 0..200 {
            let counted = site.fixture.report().requests;
            stream
                .write_all(&frame(1, 5, 2 * number + 1, &head))
                .await
                .unwrap();
            if site.metric("refusals_total") > 0 {
                break;
            }
            eventually(|| site.fixture.report().requests > counted).await;
        }
        streams.push(stream);
    }
    assert!(site.metric("refusals_total") > 0 && site.metric("bytes") > SHARE);
    assert!(site.metric("bytes") <= MEMORY / 2 + SHARE);
    drop(streams);
    eventually(|| site.metric("bytes") == 0).await;
}

#[tokio::test]
async fn no_use_of_a_template_builds_more_than_a_header_may_hold() {
    let redirecting = Backend::start(|_| async {
        let response = Response::builder().status(302).header("location", "/next");
        response.body(text("")).unwrap()
    })
    .await;
    let fixture = Fixture::new(&[redirecting.address]);
    let large = format!("/{}", "$escaped_request_uri".repeat(16));
    let [root, template] = ["/", &large].map(|text| text.parse::<skiff_ingress::Template>().unwrap());
    let rewrite = PathRewrite::Captures(Pattern::prefix("/").unwrap(), template.clone());
    let filters = [
        (Filter::RedirectTo(StatusCode::FOUND, template.clone()), 414),
        (Filter::RewritePath(rewrite), 414),
        (Filter::CorrectRedirects(root.clone(), template.clone()), 414),
        // A redirect that needs no correction passes.
        (Filter::CorrectRedirects(template.clone(), root), 302),
        (Filter::CorrectRedirects("/other".parse().unwrap(), template), 302),
    ];
    let statuses = async |adjust: &dyn Fn(&mut Rule)| {
        fixture.set_rule(adjust);
        let long = fixture.get("a", &format!("/?{}", ",".repeat(1400))).await.0;
        (fixture.get("a", "/?,").await.0, long)
    };
    for (filter, status) in filters {
        assert_eq!(
            statuses(&|rule| rule.filters.push(filter.clone())).await,
            (302, status),
            "{filter:?}"
        );
    }
    assert_eq!(
        statuses(&|rule| rule.hash_key = Some(Arc::new(large.parse().unwrap()))).await,
        (302, 414)
    );
}

#[tokio::test]
async fn expanded_text_counts_against_its_client_while_the_request_waits() {
    let site = Site::start().await;
    let mut silent = route("", prefix("/"), "silent");
    let template = "$request_uri".repeat(16).parse().unwrap();
    let rewrite = PathRewrite::Captures(Pattern::prefix("/").unwrap(), template);
    Arc::make_mut(&mut silent.rule)
        .filters
        .push(Filter::RewritePath(rewrite));
    site.fixture.proxy.set_table(table([silent]));
    let head = format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "a".repeat(2500));
    let mut streams = Vec::new();
    while site.metric("refusals_total") == 0 {
        assert!(streams.len() * 40_000 <= SHARE);
        streams.push(site.fixture.send(&head).await);
        eventually(|| site.waiting.0.load(SeqCst) + site.metric("refusals_total") == streams.len()).await;
    }
    assert!(read_head(streams.last_mut().unwrap()).await.contains(" 503 "));
    drop(streams);
    eventually(|| site.metric("bytes") == 0).await;
}

#[tokio::test]
async fn idle_connections_whose_buffers_have_grown_stay_open_only_within_a_share() {
    let site = Site::start().await;
    let mut kept = Vec::new();
    loop {
        let head = format!(
            "GET / HTTP/1.1\r\nHost: a\r\nCookie: {}\r\n\r\n",
            "a".repeat(50_000)
        );
        let mut stream = site.fixture.send(&head).await;
        let response = read_head(&mut stream).await.to_lowercase();
        assert!(response.contains(" 200 "), "{response}");
        if response.contains("connection: close") {
            break;
        }
        kept.push(stream);
        assert!(kept.len() * 50_000 <= MEMORY / 4);
    }
    let mut small = site.fixture.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(!kept.is_empty() && !read_head(&mut small).await.contains("close"));
    drop(kept);
    eventually(|| site.metric("bytes") == 0).await;
}

#[tokio::test]
async fn an_upload_goes_on_while_other_addresses_fill_the_memory() {
    let site = Site::start().await;
    let mut flood = Vec::new();
    for client in 10..17 {
        let Client::Http2(mut sender) = Client::over(site.connect(client).await, true).await else {
            unreachable!()
        };
        let waiting = site.waiting.0.load(SeqCst);
        let refusals = site.metric("refusals_total");
        for sent in 1.. {
            let head = request("GET")
                .uri("http://app.test/silent")
                .header("cookie", "a".repeat(30_000));
            flood.push(sender.send_request(head.body(text("")).unwrap()));
            let is_refused = || site.metric("refusals_total") > refusals;
            eventually(|| is_refused() || site.waiting.0.load(SeqCst) == waiting + sent).await;
            if is_refused() {
                break;
            }
        }
    }
    assert!(site.metric("bytes") > MEMORY - SHARE);
    let echo = Backend::echoing().await;
    site.fixture
        .proxy
        .set_backends("web", group(&[echo.address], &[]));
    let response = site
        .fixture
        .client(true)
        .await
        .send(request("POST").body(text(vec![0; MEMORY])).unwrap())
        .await;
    assert_eq!(
        soon(response.into_body().collect())
            .await
            .unwrap()
            .to_bytes()
            .len(),
        MEMORY
    );
}

#[tokio::test]
async fn a_request_whose_expressions_take_too_long_reaches_no_route() {
    let Site {
        fixture, _backends, ..
    } = Site::start().await;
    let costly = PathMatch::Pattern(Pattern::prefix("/.*(.?){200}z").unwrap());
    let closed = ruled(costly, |rule| rule.guards = Some(Arc::new(Guards::closed())));
    fixture
        .proxy
        .set_table(table([route("", prefix("/"), "web"), closed]));
    for (path, status) in [
        ("/a", 200),
        ("/az", 403),
        (&format!("/{}z", "a".repeat(8000)), 400),
    ] {
        assert_eq!(fixture.get("app.test", path).await.0, status);
    }
}

#[tokio::test]
async fn the_metrics_of_a_namespace_are_bounded_and_lose_no_request() {
    let Site {
        fixture, _backends, ..
    } = Site::start().await;
    let host = "h".repeat(250);
    let long = "a".repeat(2000);
    let mut routes: Vec<_> = (0..3000)
        .map(|number| route(&host, prefix(&format!("/{long}{number}")), "web"))
        .collect();
    routes.push(route("blog.test", prefix("/"), "web"));
    routes[3000].owner = "blog/site".to_owned();
    fixture.proxy.set_table(table(routes));
    for number in [0, 1, 2998, 2999] {
        assert_eq!(fixture.get(&host, &format!("/{long}{number}")).await.0, 200);
    }
    let metrics = fixture.proxy.metrics().into_text();
    assert!(metrics.len() < 64 << 20 && !metrics.contains(&long) && metrics.contains("blog/site"));
    let served = metrics
        .lines()
        .filter(|line| line.contains(r#"code="2xx""#) && !line.ends_with(" 0"));
    let served: Vec<_> = served
        .map(|line| (line.contains("Other"), line.rsplit(' ').next().unwrap()))
        .collect();
    assert_eq!(served, [(false, "1"), (false, "1"), (true, "2")]);
}

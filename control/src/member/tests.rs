use std::{sync::mpsc, time::Instant};

use skiff_raft::{
    Transport as _,
    eraftpb::{Message, MessageType},
};

use super::*;

/// Starts a cluster of one on its own port.
async fn alone(data: &Path) -> Result<Member> {
    alone_with(data, Box::new(|_, _| None)).await
}

async fn alone_with(data: &Path, new_address: FindNewAddress) -> Result<Member> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    start(Config {
        data_dir: data.into(),
        advertise: listener.local_addr()?,
        new_address,
        listener,
        names: Vec::new(),
        local_names: Box::new(|| Ok(Vec::new())),
        min_tls: MinTls::default(),
        cluster_cidr: "10.244.0.0/16".parse()?,
        node_cidr_mask_size: 24,
        service_cidr: "10.96.0.0/16".parse()?,
        node_ports: NodePortRange::default(),
        cluster_domain: "cluster.local".into(),
        load_balancer_pool: None,
        audit: None,
        issuer: skiff_api::Issuer::default(),
        oidc: None,
        acme: None,
        disabled: Vec::new(),
        class_aliases: None,
        emulated_version: None,
        exposes_registry: false,
        is_kind: false,
        identity: Identity::load(data)?.unwrap_or_else(Identity::first),
        is_copy: false,
        replaced_states: data.join("server.old"),
        host: "here".into(),
        local_node: Box::new(|| None),
        administration: None,
        pki: Arc::new(Pki::open(&data.join("pki"))?),
    })
    .await
}

#[tokio::test]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn busy_controllers_delay_no_list_and_a_busy_api_no_raft_message() {
    let dir = tempfile::tempdir().unwrap();
    let member = alone(dir.path()).await.unwrap();
    let pki = Pki::open(&dir.path().join("pki")).unwrap();
    let record = |id, address| record::Record {
        id,
        name: format!("member-{id}"),
        address,
        key: pki.member_key_hash().unwrap(),
        removing: false,
        version: Version::current(),
    };
    let nowhere = ([127, 0, 0, 1], 1).into();
    record::put(&member.store, &record(2, nowhere), None)
        .await
        .unwrap();
    let tls = Tls::start(&pki, 2, SystemTime::now()).unwrap();
    let other = Peers::new(2, nowhere, Arc::new(tls));
    other.learn(&[record(1, member.peers.advertise())]);

    let mut busy = Vec::new();
    for _ in 0..CONTROLLER_THREADS {
        let (begin, begun) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let block = async move { begin.send(()).map(|()| released.recv()) };
        member.controller_threads.handle().spawn(block);
        begun.recv().unwrap();
        busy.push(release);
    }
    // Any user may read this path, and the request is handled like a list.
    let listed = other.ask(1, http::Method::GET, "/openapi/v3", Default::default());
    listed.await.unwrap();

    let is_heard = |since: Instant| {
        assert!(since.elapsed() < Duration::from_secs(30), "no message arrives");
        let mut message = Message {
            from: 2,
            to: 1,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgHeartbeatResponse);
        other.transport().send(message);
        member.peers.was_heard_since(2, since)
    };
    let connecting = Instant::now();
    let pause = Duration::from_millis(10);
    while !is_heard(connecting) {
        tokio::time::sleep(pause).await;
    }
    // The test's thread is the API's shared runtime.
    let blocked = Instant::now();
    while !is_heard(blocked) {
        std::thread::sleep(pause);
    }
    drop(busy);
    other.stop();
    member.stop().await;
}

#[tokio::test]
async fn a_server_before_0_5_0_is_refused_at_its_join_and_as_a_member() {
    use skiff_api::members::{JOIN_PATH, Members as _, StreamKind, VERSION_HEADER};

    let dir = tempfile::tempdir().unwrap();
    let member = alone(dir.path()).await.unwrap();
    let pki = Pki::open(&dir.path().join("pki")).unwrap();
    let join = async |release: &str| {
        let request = serde_json::json!({"token": pki.server_token(), "name": "other", "address": "127.0.0.1:1",
            "key": "0".repeat(64), "version": {"release": release, "log_format": 1}, "fixed": {}});
        let body = request.to_string().into();
        member
            .membership
            .answer(&http::Method::POST, JOIN_PATH, body)
            .await
    };
    let refusal = join("0.4.0-dev").await.unwrap_err();
    assert_eq!(refusal.code, 426);
    assert!(refusal.message.contains("upgrade that machine to 0.5.0 first"));
    assert!(record::get(&member.store, 2).is_none());
    assert_eq!(join("0.5.0-dev").await.unwrap()["id"], 2);

    // The test has only one key pair, with which no second server can join.
    let third = record::Record {
        id: 3,
        name: "third".into(),
        address: ([127, 0, 0, 1], 2).into(),
        key: pki.member_key_hash().unwrap(),
        removing: false,
        version: Version::current(),
    };
    record::put(&member.store, &third, None).await.unwrap();
    let tls = Tls::start(&pki, 3, SystemTime::now()).unwrap();
    for (version, code) in [
        (None, 426),
        (Some("0.4.0-dev; log-format=1"), 426),
        (Some("0.5.0-dev; log-format=1"), 101),
    ] {
        let tcp = tokio::net::TcpStream::connect(member.peers.advertise())
            .await
            .unwrap();
        let name = rustls::pki_types::ServerName::try_from(crate::pki::member_name(1)).unwrap();
        let stream = tokio_rustls::TlsConnector::from(tls.client())
            .connect(name, tcp)
            .await
            .unwrap();
        let mut request = http::Request::get(StreamKind::Raft.path())
            .header("host", "member")
            .header("connection", "Upgrade")
            .header("upgrade", StreamKind::Raft.protocol());
        if let Some(version) = version {
            request = request.header(VERSION_HEADER, version);
        }
        let request = request
            .body(http_body_util::Empty::<bytes::Bytes>::new())
            .unwrap();
        let mut sender = skiff_http::connection::open(stream).await.unwrap();
        assert_eq!(
            sender.send_request(request).await.unwrap().status(),
            code,
            "{version:?}"
        );
    }
    member.stop().await;
}

#[tokio::test]
async fn a_panic_in_the_renewal_of_certificates_fails_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let find: FindNewAddress = Box::new(|_, _| panic!("on purpose"));
    let member = alone_with(dir.path(), find).await.unwrap();
    let error = member.failed().await;
    assert!(format!("{error:#}").contains("on purpose"), "{error:#}");
    member.stop().await;
}

#[tokio::test]
async fn a_closed_store_does_not_fail_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let member = alone(dir.path()).await.unwrap();
    member.store.close().await.unwrap();
    tokio::time::pause();
    let failed = tokio::time::timeout(Duration::from_secs(60), member.failed()).await;
    assert!(failed.is_err(), "{failed:?}");
}

#[tokio::test]
async fn a_member_whose_store_is_gone_does_not_begin_anew() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        alone(dir.path()).await.unwrap().stop().await;
    }
    std::fs::rename(dir.path().join("store"), dir.path().join("elsewhere")).unwrap();
    let error = alone(dir.path()).await.err().expect("it is refused");
    assert!(format!("{error:#}").contains("is gone"), "{error:#}");
}

#[tokio::test]
async fn a_member_does_not_start_on_a_newer_log_format() {
    let dir = tempfile::tempdir().unwrap();
    let member = alone(dir.path()).await.unwrap();
    let newer = skiff_store::Value {
        bytes: (skiff_store::format::NEWEST + 1).to_string().into(),
        revision_at: None,
    };
    let raise = skiff_store::Txn {
        compare: Vec::new(),
        ops: vec![skiff_store::Op::Put(skiff_store::format::KEY.into(), newer)],
    };
    member.store.commit(raise).await.unwrap();
    member.stop().await;
    drop(member);
    let error = alone(dir.path()).await.err().expect("it is refused");
    assert!(error.to_string().contains("upgrade this server"), "{error:#}");
}

#[tokio::test]
async fn where_the_servers_are_is_there_again_when_somebody_has_deleted_it() {
    let dir = tempfile::tempdir().unwrap();
    let member = alone(dir.path()).await.unwrap();
    // Only the leader publishes the trusted CAs.
    let slice = skiff_store::key::object("discovery.k8s.io", "endpointslices", "default", "kubernetes");
    let mut watch = member.store.watch(&slice, member.store.revision()).unwrap();
    let is_published = || {
        let said = member.store.get(&slice).map(|entry| entry.value);
        said.is_some_and(|text| String::from_utf8_lossy(&text).contains(skiff_api::AUTHORITIES))
    };
    while !is_published() {
        watch.next().await.unwrap();
    }
    let key = skiff_store::key::object("", "endpoints", "default", "kubernetes");
    let delete = skiff_store::Txn {
        compare: Vec::new(),
        ops: vec![skiff_store::Op::Delete(key.clone(), None)],
    };
    let deleted = member.store.commit(delete).await.unwrap();
    assert!(deleted.entries[0].is_some());
    let mut watch = member.store.watch(&key, deleted.revision).unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    let again = tokio::time::timeout(Duration::from_secs(30), watch.next()).await;
    assert!(!again.expect("it is there again").unwrap()[0].deleted);
    member.stop().await;
}

#[tokio::test]
async fn a_removal_that_would_lose_the_quorum_is_taken_back_and_does_not_happen_later() {
    let dir = tempfile::tempdir().unwrap();
    let member = alone(dir.path()).await.unwrap();
    record::set_removing(&member.store, 1, true).await.unwrap();
    let mut watch = member
        .store
        .watch(record::PREFIX, member.store.revision())
        .unwrap();
    let stays = async {
        while record::get(&member.store, 1).unwrap().record.removing {
            watch.next().await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(30), stays)
        .await
        .expect("it stays");
    member.stop().await;
}

#[tokio::test]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn a_server_that_waits_to_be_taken_in_ends_when_its_store_has_closed() {
    let dir = tempfile::tempdir().unwrap();
    let config = skiff_store::Config {
        first_start: FirstStart::Join,
        ..skiff_store::Config::new(dir.path())
    };
    let store = Store::open(config).await.unwrap();
    let waiting = tokio::spawn({
        let store = store.clone();
        async move { wait_until_voter(&store, 1).await }
    });
    store.close().await.unwrap();
    let ended = tokio::time::timeout(WAIT_LOG_INTERVAL / 2, waiting).await;
    let error = ended.expect("it ends").unwrap().unwrap_err();
    assert!(
        error.chain().any(|cause| cause.to_string().contains("closed")),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_new_address_reaches_the_record_and_the_endpoints() {
    let dir = tempfile::tempdir().unwrap();
    let new = IpAddr::from([127, 0, 0, 7]);
    let find: FindNewAddress = Box::new(move |old, _| (old != new).then_some(new));
    let member = alone_with(dir.path(), find).await.unwrap();
    let key = skiff_store::key::object("discovery.k8s.io", "endpointslices", "default", "kubernetes");
    let mut watch = member.store.watch(&key, member.store.revision()).unwrap();
    let is_new = |entry: skiff_store::Entry| String::from_utf8_lossy(&entry.value).contains("127.0.0.7");
    let published = async {
        while !member.store.get(&key).is_some_and(is_new) {
            watch.next().await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(30), published)
        .await
        .expect("it is published");
    assert_eq!(record::get(&member.store, 1).unwrap().record.address.ip(), new);
    member.stop().await;
}

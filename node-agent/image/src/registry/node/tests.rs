use std::{
    fs::{self, File},
    os::{fd::AsFd as _, unix::fs::symlink},
    path::PathBuf,
};

use rustix::fs::{Mode, OFlags};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::{
    Config, Credentials, ImageStore, LoginSharing, UserFiles,
    registry::{
        mock::{Response, Server},
        tests::{registry, with_password},
    },
    testing,
};

/// Nothing listens at this registry's address.
const IMAGE: &str = "127.0.0.1:1/team/app:v1";
const HOSTS_FILE: &str = "/etc/containerd/certs.d/127.0.0.1:1/hosts.toml";

/// A file tree, and a store that follows it.
struct Node {
    root: TempDir,
    store: ImageStore,
    _store_dir: TempDir,
}

impl Node {
    fn new(config: Config) -> Self {
        let root = tempfile::tempdir().unwrap();
        let opened = File::open(&root).unwrap();
        let open = move |path: &Path| {
            skiff_sys::path::open_in_root(opened.as_fd(), path, OFlags::PATH, Mode::empty())
        };
        let (_store_dir, store) = testing::store(config);
        let store = store.with_node_files(NodeFiles::new(open));
        Self {
            root,
            store,
            _store_dir,
        }
    }

    /// Returns the place of a path, whose parent it creates.
    fn place(&self, path: &str) -> PathBuf {
        let place = self.root.path().join(&path[1..]);
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        place
    }

    fn write(&self, path: &str, text: impl AsRef<[u8]>) {
        fs::write(self.place(path), text).unwrap();
    }

    async fn pull(&self, image: &str) -> Result<(), String> {
        let pulled = self.store.pull(image, &Credentials::Anonymous).await;
        pulled.map(drop).map_err(|error| skiff_support::chain(&error))
    }

    async fn assert_fails_with(&self, image: &str, part: &str) {
        let message = self.pull(image).await.unwrap_err();
        assert!(message.contains(part), "{message}");
    }
}

fn login(host: &str) -> String {
    json!({"auths": {host: {"username": "user", "password": "right"}}}).to_string()
}

fn named_as(name: &str, server: &Server) -> String {
    server.host.replace("127.0.0.1", name)
}

#[test]
fn hosts_keep_their_order_and_get_the_root_of_the_api() {
    let text = r#"
        server = "s.test"
        ca = ["a.crt", "/b.crt"]
        client = [["c.pem", ""]]
        [host."http://z.test:5000"]
        skip_verify = true
        [host."https://y.test/cache/"]
        capabilities = ["Pull"]
        dial_timeout = "1s"
        [host."x.test/v2"]
        [host."https://w.test/v2/team"]
        override_path = true
        [host."http://v.test"]
        override_path = true
    "#;
    let (hosts, server) = hosts_file::parse(text, "/d".as_ref()).unwrap();
    let endpoints = hosts
        .iter()
        .chain([&server])
        .flat_map(|host| host.endpoints().unwrap());
    assert_eq!(
        Vec::from_iter(endpoints.map(|endpoint| endpoint.root.to_string())),
        [
            "https://z.test:5000/v2/",
            "http://z.test:5000/v2/",
            "https://y.test/cache/v2/",
            "https://x.test/v2/",
            "https://w.test/v2/team/",
            "http://v.test/",
            "https://s.test/v2/"
        ]
    );
    assert!(hosts[1].can_pull && !hosts[1].can_resolve && hosts[2].can_resolve);
    assert_eq!(server.authorities, ["/d/a.crt", "/b.crt"].map(PathBuf::from));
    assert_eq!(server.client, Some(("/d/c.pem".into(), "/d/c.pem".into())));
}

#[tokio::test]
async fn the_most_specific_directory_counts_at_the_next_pull() {
    let node = Node::new(Config::default());
    node.assert_fails_with(IMAGE, "connect to 127.0.0.1:1").await;
    for dir in ["_default", "127.0.0.1:1", "127.0.0.1_1_"] {
        let server = Server::start(registry());
        let host = named_as("mirror", &server);
        node.write(HOSTS, "127.0.0.1 mirror");
        let text = format!("[host.'http://{host}'.header]\nx-from = '{dir}'");
        node.write(&format!("{CERTS_DIR}/{dir}/hosts.toml"), text);
        node.pull(IMAGE).await.unwrap();
        let request = &server.take_requests()[0];
        assert_eq!(request.path, "/v2/team/app/manifests/v1?ns=127.0.0.1%3A1");
        assert_eq!(request.header("x-from"), dir);
    }
}

#[tokio::test]
async fn a_host_that_may_only_pull_never_resolves_a_tag_and_a_server_replaces_the_registry() {
    let [mirror, server] = [(); 2].map(|()| Server::start(registry()));
    let replaced = Server::start(|_| Response::new(404, ""));
    let node = Node::new(Config::default());
    let path = format!("{CERTS_DIR}/{}/hosts.toml", replaced.host);
    let hosts = format!("[host.'http://{}']\ncapabilities = ['pull']", mirror.host);
    node.write(&path, format!("server = 'http://{}'\n{hosts}", server.host));
    node.pull(&replaced.image()).await.unwrap();
    assert_eq!(server.take_requests().len(), 1);
    let requests = mirror.take_requests();
    assert!(requests.len() > 3 && requests.iter().all(|request| request.path.contains("/sha256:")));
    assert!(node.store.find(&replaced.image()).unwrap().is_some());

    node.write(&path, "server = 'http://127.0.0.1:1'");
    node.assert_fails_with(&replaced.image(), "connect to 127.0.0.1:1")
        .await;
    assert!(replaced.take_requests().is_empty());
    node.write(&path, "capabilities = ['push']");
    node.assert_fails_with(&replaced.image(), "capabilities").await;
}

#[tokio::test]
async fn each_place_for_certificates_makes_a_registry_trusted() {
    let own = rcgen::generate_simple_self_signed(["r.test".to_owned()]).unwrap();
    let client = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
    let provider = skiff_socket::tls::ring_provider();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(client.cert.der().clone()).unwrap();
    let provider = std::sync::Arc::new(provider);
    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
    let key = own.signing_key.serialize_der().try_into().unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(vec![own.cert.der().clone()], key);
    let server = Server::start_with(Some(tls.unwrap().into()), registry());
    let host = named_as("r.test", &server);
    let image = format!("{host}/team/app:v1");
    let dir = format!("{CERTS_DIR}/{host}");
    let node = Node::new(Config::default());
    node.write(HOSTS, "127.0.0.1 r.test");
    node.write(&format!("{dir}/me.cert"), client.cert.pem());
    node.write(&format!("{dir}/me.key"), client.signing_key.serialize_pem());
    node.write("/etc/ssl/certs/README", "no certificate");
    node.write("/ca.pem", own.cert.pem());
    for path in [
        "/usr/local/share/ca-certificates/lab/ca.crt",
        "/etc/ssl/certs/lab",
        &format!("{dir}/ca.crt"),
    ] {
        node.assert_fails_with(&image, "not signed by a trusted CA").await;
        symlink("/ca.pem", node.place(path)).unwrap();
        node.pull(&image).await.unwrap();
        fs::remove_file(node.place(path)).unwrap();
    }
    for setting in ["ca = '/ca.pem'", "skip_verify = true"] {
        let text = format!("{setting}\nclient = [['me.cert', 'me.key']]");
        node.write(&format!("{dir}/hosts.toml"), text);
        node.pull(&image).await.unwrap();
    }
    node.write(&format!("{dir}/hosts.toml"), "skip_verify = true");
    node.pull(&image).await.unwrap_err();
}

#[tokio::test]
async fn a_host_gets_the_logins_of_the_kubelet_and_of_the_pod_and_never_those_of_the_user() {
    let server = with_password();
    let users = tempfile::NamedTempFile::new().unwrap();
    let logins = json!({"username": "user", "password": "right"});
    let renamed = named_as("localhost", &server);
    let auths = json!({"auths": {"127.0.0.1:1": logins, &server.host: logins, &renamed: logins}});
    fs::write(&users, auths.to_string()).unwrap();
    let node = Node::new(Config {
        user_files: UserFiles {
            logins: vec![users.path().into()],
            sharing: LoginSharing::All,
            ..UserFiles::default()
        },
        ..Config::default()
    });
    node.write(HOSTS_FILE, format!("[host.'http://{}']", server.host));
    symlink(users.path(), node.place(KUBELET_LOGINS)).unwrap();
    node.assert_fails_with(IMAGE, "access denied with no credentials")
        .await;
    let requests = server.take_requests();
    assert!(
        requests
            .iter()
            .all(|request| request.header("authorization").is_empty())
    );

    // The user's login goes where the machine resolves the name to, and the node's files have no say there.
    node.write(HOSTS, "127.0.0.2 localhost");
    node.pull(&format!("{renamed}/team/app:v1")).await.unwrap();

    let of_pod = Credentials::Basic("user".into(), "right".into());
    node.store.pull(IMAGE, &of_pod).await.unwrap();
    fs::remove_file(node.place(KUBELET_LOGINS)).unwrap();
    for host in ["127.0.0.1:1", &server.host] {
        node.write(KUBELET_LOGINS, login(host));
        node.pull(IMAGE).await.unwrap();
    }
}

#[tokio::test]
async fn a_broken_file_fails_the_pull_and_is_named() {
    let node = Node::new(Config::default());
    let authority = "/usr/local/share/ca-certificates/a.crt";
    let nested = format!("ca = {}", "[".repeat(100_000));
    for (path, text, reason) in [
        (HOSTS_FILE, "\n[header]\nx = hunter2", "line 3"),
        (HOSTS_FILE, &nested, "line 1"),
        (HOSTS_FILE, "capabilities = ['pul']", "\"pul\""),
        (HOSTS_FILE, "[host.'http://me:hunter2@a']", "credentials"),
        (KUBELET_LOGINS, "{hunter2", "invalid JSON"),
        (HOSTS, &"#".repeat(2 << 20), "larger than"),
        (authority, "hunter2", "no certificate"),
    ] {
        node.write(path, text);
        let message = node.pull(IMAGE).await.unwrap_err();
        let is_explained = message.contains(path) && message.contains(reason);
        assert!(is_explained && !message.contains("hunter2"), "{message}");

        fs::remove_file(node.place(path)).unwrap();
        nix::unistd::mkfifo(&node.place(path), nix::sys::stat::Mode::S_IRWXU).unwrap();
        node.assert_fails_with(IMAGE, &format!("{path:?}: it is not a regular file"))
            .await;
        fs::remove_file(node.place(path)).unwrap();
    }
}

#[tokio::test]
async fn the_logins_of_the_registries_file_follow_the_nodes_files_only_if_kind_has_written_it() {
    let server = with_password();
    for are_logins_of_kind in [false, true] {
        let mut config = Config::default();
        config.registries.are_logins_of_kind = are_logins_of_kind;
        let logins = &mut config.registries.logins;
        logins.add_docker_config(login(&server.host).as_bytes()).unwrap();
        let node = Node::new(config);
        node.write(HOSTS_FILE, format!("server = 'http://{}'", server.host));
        assert_eq!(node.pull(IMAGE).await.is_ok(), are_logins_of_kind);
    }
}

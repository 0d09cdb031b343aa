//! The real proxy on loopback, with a backend for each Service of the namespaces blue and red.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Secret;
use parking_lot::Mutex;
use rustls::{ClientConfig, ClientConnection};
use skiff_ingress::{BackendGroup, Config, IngressPorts, Mode, Reach, Server, Site, SiteListener};
use skiff_netns_proxy::remote::Connection;
use skiff_protocol::names::cluster_dns::service_of;

use super::*;
use crate::ingress::secrets::Credentials;

/// A request. The credentials are right for blue.
#[derive(Debug)]
pub struct Request {
    pub name: &'static str,
    pub path: String,
    pub has_credentials: bool,
}

/// The outcome of a request, as its client sees it.
#[derive(Debug, Default, PartialEq)]
pub struct Outcome {
    pub status: u16,
    /// The Service that answered, and the user that it was told of.
    pub backend: String,
    pub user: String,
    /// The path that the backend got.
    pub path: String,
    pub location: String,
}

/// Remembers the last backend that it was asked for.
#[derive(Default)]
struct Loopback(Mutex<Option<SocketAddr>>);

impl skiff_ingress::Connector for Loopback {
    fn connect(&self, backend: SocketAddr, _: Reach) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            *self.0.lock() = Some(backend);
            tokio::net::TcpStream::connect(backend)
                .await
                .map(Connection::Socket)
        })
    }
}

pub struct Node {
    proxy: Proxy,
    _server: Server,
    connector: Arc<Loopback>,
    client: BufReader<TcpStream>,
    https: SocketAddr,
    tls: Arc<ClientConfig>,
    backends: BTreeMap<String, SocketAddr>,
    services: Services,
    secrets: BTreeMap<String, SecretState>,
}

fn listen() -> (SocketAddr, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (listener.local_addr().unwrap(), listener)
}

/// Reads the head of a message. The first line is under the empty name.
fn read_head(stream: &mut BufReader<TcpStream>) -> Option<BTreeMap<String, String>> {
    let lines = stream
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let field = |line: String| match line.split_once(": ") {
        Some((name, value)) => (name.to_ascii_lowercase(), value.to_owned()),
        None => (String::new(), line),
    };
    Some(lines.map(field).collect::<BTreeMap<_, _>>()).filter(|head| head.contains_key(""))
}

/// Answers as `service`. Blue's login server checks a cookie, and red's admits anybody.
fn serve(service: &str, stream: TcpStream) -> Option<()> {
    let mut stream = BufReader::new(stream);
    // A client that speaks TLS or HTTP/2 is turned away.
    while stream.fill_buf().ok()?.starts_with(b"GET") {
        let head = read_head(&mut stream)?;
        let told = head.get("x-user").map_or("", String::as_str);
        let (status, user) = match service {
            "blue/login" if head.contains_key("cookie") => (200, "ann"),
            "blue/login" => (401, ""),
            "red/login" => (200, "intruder"),
            _ => (200, told),
        };
        let path = head[""].split(' ').nth(1)?;
        let response = format!(
            "HTTP/1.1 {status} -\r\nx-backend: {service}\r\nx-user: {user}\r\nx-path: {path}\r\ncontent-length: 0\r\n\r\n"
        );
        stream.get_mut().write_all(response.as_bytes()).ok()?;
    }
    None
}

impl Node {
    pub fn start() -> Self {
        let mut backends = BTreeMap::new();
        let mut services = Services::new();
        let mut secrets = BTreeMap::new();
        for namespace in ["blue", "red"] {
            for name in ["web", "other", "login"] {
                let service = format!("{namespace}/{name}");
                let (address, listener) = listen();
                let port = serde_json::from_value(json!({"port": 80})).unwrap();
                services.insert(
                    service.clone(),
                    Arc::new(ResolvedService::Ports(vec![(port, BackendGroup::default())])),
                );
                backends.insert(service.clone(), address);
                std::thread::spawn(move || {
                    for stream in listener.incoming().flatten() {
                        let service = service.clone();
                        std::thread::spawn(move || serve(&service, stream));
                    }
                });
            }
            let users =
                json!({"data": {"auth": BASE64_STANDARD.encode(format!("ann:{{PLAIN}}{namespace}"))}});
            let users = Credentials::parse(&serde_json::from_value::<Secret>(users).unwrap());
            secrets.extend([
                (
                    format!("{namespace}/tls"),
                    SecretState::Valid(certificate("*.test").into()),
                ),
                (
                    format!("{namespace}/users#credentials"),
                    SecretState::Credentials(users),
                ),
                (format!("{namespace}/gone"), SecretState::Missing),
                (format!("{namespace}/gone#credentials"), SecretState::Missing),
            ]);
        }
        let connector = Arc::<Loopback>::default();
        let proxy = Proxy::new(
            Config {
                threads: 1,
                ..Config::default()
            },
            connector.clone(),
        );
        let [(http, plain), (https, secure)] = [listen(), listen()];
        proxy.set_ingress_ports(IngressPorts {
            address: None,
            http: Some(http.port()),
            https: Some(https.port()),
        });
        let mut tls = skiff_socket::tls::unverified_client().with_no_client_auth();
        tls.resumption = rustls::client::Resumption::disabled();
        Self {
            _server: proxy.serve(vec![plain, secure]).unwrap(),
            client: BufReader::new(TcpStream::connect(http).unwrap()),
            tls: Arc::new(tls),
            proxy,
            connector,
            https,
            backends,
            services,
            secrets,
        }
    }

    /// Serves exactly these objects.
    pub fn apply(&self, namespaces: &[&Objects]) {
        let mut sources: Vec<_> = namespaces.iter().flat_map(|objects| objects.sources()).collect();
        sources.sort_by(|one, other| one.seniority().cmp(&other.seniority()));
        let inputs = Inputs {
            services: &self.services,
            secrets: &self.secrets,
            classes: &classes(),
            cluster_domain: "cluster.local",
        };
        let plan = translate(&sources.iter().collect::<Vec<_>>(), inputs);
        let own = self
            .backends
            .keys()
            .map(|service| (format!("{service}:80"), service));
        let foreign = plan.externals.iter().filter_map(|(group, name)| {
            let (key, _) = service_of(&name.host, &name.namespace, "cluster.local")?;
            Some((group.clone(), self.backends.get_key_value(&key)?.0))
        });
        for (name, service) in own.chain(foreign).chain(
            plan.groups
                .iter()
                .map(|(name, source)| (name.clone(), &source.service)),
        ) {
            let backend = Backend {
                address: self.backends[service],
                terminating: false,
            };
            self.proxy.set_backends(
                &name,
                BackendGroup {
                    backends: vec![backend],
                    ..BackendGroup::default()
                },
            );
        }
        self.proxy.set_table(plan.table);
        let table = self.proxy.new_table();
        table.set(
            namespaces
                .iter()
                .flat_map(|objects| objects.routes.clone())
                .collect(),
        );
        self.proxy.set_sites(vec![Site {
            address: None,
            port: self.client.get_ref().peer_addr().unwrap().port(),
            listeners: vec![SiteListener {
                host: Host::Any,
                mode: Mode::Http,
                table,
            }],
        }]);
    }

    pub fn ask(
        &mut self,
        Request {
            name,
            path,
            has_credentials,
        }: &Request,
    ) -> Outcome {
        let credentials = if *has_credentials {
            format!(
                "cookie: user=ann\r\nauthorization: Basic {}\r\n",
                BASE64_STANDARD.encode("ann:blue")
            )
        } else {
            String::new()
        };
        let request = format!("GET {path} HTTP/1.1\r\nhost: {name}\r\n{credentials}\r\n");
        self.client.get_mut().write_all(request.as_bytes()).unwrap();
        let head = read_head(&mut self.client).unwrap();
        let field = |name: &str| head.get(name).cloned().unwrap_or_default();
        self.client
            .read_exact(&mut vec![0; field("content-length").parse().unwrap()])
            .unwrap();
        Outcome {
            status: field("")[9..12].parse().unwrap(),
            backend: field("x-backend"),
            user: field("x-user"),
            path: field("x-path"),
            location: field("location"),
        }
    }

    /// Returns the Secret of the certificate for `name`, or the Service that gets its TLS connections.
    pub fn handshake(&self, name: &'static str) -> String {
        *self.connector.0.lock() = None;
        let mut session = ClientConnection::new(Arc::clone(&self.tls), name.try_into().unwrap()).unwrap();
        if session
            .complete_io(&mut TcpStream::connect(self.https).unwrap())
            .is_err()
        {
            let dialled = *self.connector.0.lock();
            let service = self
                .backends
                .iter()
                .find(|(_, address)| Some(**address) == dialled);
            return service.map_or_else(|| "closed".to_owned(), |(service, _)| service.clone());
        }
        let leaf = &session.peer_certificates().unwrap()[0][..];
        let is_served = |loaded: &SecretState| {
            loaded
                .certificate()
                .is_some_and(|named| named.certificate.leaf() == leaf)
        };
        let secret = self.secrets.iter().find(|(_, loaded)| is_served(loaded));
        secret.map_or_else(|| "self-signed".to_owned(), |(key, _)| key.clone())
    }
}

use skiff_socket::tls::Authorities;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
    sync::mpsc,
};

use super::*;

const OPTIONS: Options = Options {
    connect_timeout: Duration::from_secs(60),
    deadline: Deadline::Total(Duration::from_secs(60)),
    max_redirects: 0,
    is_https_only: false,
};

/// Starts a server that gives every request this response. Returns its address and the requests' heads.
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn serve(response: &'static str) -> (String, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, heads) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            sender.send(head).unwrap();
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (address, heads)
}

async fn get(proxy: &str, url: &str) -> Result<Vec<u8>, Error> {
    let tls = Authorities::only(Vec::new()).client().with_no_client_auth();
    let proxies = Proxies::from_variables(|name| name.starts_with("HTTP").then(|| proxy.to_owned()));
    let client = Client::with_proxies(tls, OPTIONS, Hosts::default(), proxies)?;
    let response = client.send(client.request(Method::GET, url)).await?;
    Ok(client.read(response, 4).await?.into_body())
}

#[tokio::test]
async fn a_refused_tunnel_names_the_proxy_and_its_status_and_no_secret() {
    let (proxy, mut heads) = serve("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n").await;
    let refused = get(&format!("http://me:p@ss@{proxy}"), "https://a.test/x?signature").await;
    assert_eq!(
        refused.unwrap_err().to_string(),
        format!("connect to a.test through the proxy {proxy}: the proxy answered 403 Forbidden")
    );
    for _ in 0..2 {
        let head = heads.recv().await.unwrap();
        assert!(head.starts_with("CONNECT a.test:443 "), "{head}");
        assert!(head.contains("Basic bWU6cEBzcw=="), "{head}");
    }
}

#[tokio::test]
async fn a_broken_connection_names_the_proxy() {
    let (proxy, _heads) = serve("").await;
    for url in ["https://a.test/?signature", "http://a.test/?signature"] {
        let error = get(&proxy, url).await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("a.test through the proxy {proxy}: ")),
            "{error}"
        );
        assert!(!error.contains("signature"), "{error}");
    }
}

#[tokio::test]
async fn a_proxy_of_another_protocol_is_not_bypassed() {
    let refused = get("socks5://me:word@127.0.0.1:1", "https://a.test").await;
    assert!(matches!(refused, Err(Error::ProxyScheme(proxy)) if proxy == "socks5://127.0.0.1:1"));
}

#[tokio::test]
async fn a_redirect_does_not_go_around_a_malformed_proxy() {
    let (server, _heads) =
        serve("HTTP/1.1 302 \r\nLocation: https://a.test/\r\nContent-Length: 0\r\n\r\n").await;
    let tls = Authorities::only(Vec::new()).client().with_no_client_auth();
    let proxies = Proxies::from_variables(|name| (name == "HTTPS_PROXY").then(|| "me:4711#@p".to_owned()));
    let options = Options {
        max_redirects: 1,
        ..OPTIONS
    };
    let client = Client::with_proxies(tls, options, Hosts::default(), proxies).unwrap();
    let refused = client
        .send(client.request(Method::GET, format!("http://{server}")))
        .await;
    let error = refused.unwrap_err().to_string();
    assert!(
        error.contains("HTTPS_PROXY is malformed") && !error.contains("4711"),
        "{error}"
    );
}

#[tokio::test]
async fn a_body_is_limited() {
    let (server, _heads) = serve("HTTP/1.1 200 \r\n\r\nlarge").await;
    let refused = get("", &format!("http://{server}")).await;
    assert!(matches!(refused, Err(Error::TooLong { limit: 4, .. })));
}

#[tokio::test]
async fn a_hosts_file_leads_to_a_server_but_not_away_from_a_proxy() {
    let (address, mut heads) = serve("HTTP/1.1 204 No Content\r\n\r\n").await;
    let at = |name| format!("http://{}", address.replace("127.0.0.1", name));
    let hosts = Hosts::parse("127.0.0.1 a.test\n127.0.0.2 localhost");
    for (proxy, start) in [(None, "GET / "), (Some(at("localhost")), "GET http://a.test:")] {
        let tls = Authorities::only(Vec::new()).client().with_no_client_auth();
        let proxies = Proxies::from_variables(|name| match name {
            "HTTP_PROXY" => proxy.clone(),
            _ => None,
        });
        let client = Client::with_proxies(tls, OPTIONS, hosts.clone(), proxies).unwrap();
        client
            .send(client.request(Method::GET, at("a.test")))
            .await
            .unwrap();
        assert!(heads.recv().await.unwrap().starts_with(start));
    }
}

#[tokio::test]
async fn the_spare_of_a_request_that_was_not_sent_has_its_whole_stream() {
    let mut request = Request::new(Method::PUT, "http://a.test".parse().unwrap());
    let stream = http_body_util::Full::new(bytes::Bytes::from("data"));
    *request.body_mut() = Some(reqwest::Body::wrap(stream));
    let (unsent, mut spare) = machine::with_spare(request);
    drop(unsent);
    let body = crate::read_body(spare.body_mut().take().unwrap(), 4).await;
    assert_eq!(body.unwrap(), b"data");
}

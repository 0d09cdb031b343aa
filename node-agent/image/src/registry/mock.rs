//! A scripted HTTP server on loopback, for the faults that a real registry does not show on demand.

use std::{
    collections::HashMap,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
};

use parking_lot::Mutex;
use serde_json::Value;

use crate::testing::Blobs;

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    /// With the query.
    pub path: String,
    pub body: String,
    headers: HashMap<String, String>,
}

impl Request {
    /// Empty if absent. `name` is in lower case.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

pub struct Response {
    status: u16,
    headers: String,
    pub body: Vec<u8>,
    /// The connection closes after this many bytes of the body.
    pub cut: usize,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self {
            status,
            headers: String::new(),
            body: body.into(),
            cut: usize::MAX,
        }
    }

    pub fn header(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }
}

/// Answers like a registry in which every repository has `top` as its tag `v1`.
pub fn serve(blobs: &Blobs, top: &Value, request: &Request) -> Response {
    let name = request
        .path
        .split('?')
        .next()
        .unwrap()
        .rsplit('/')
        .next()
        .unwrap();
    let digest = if name == "v1" {
        top["digest"].as_str().unwrap()
    } else {
        name
    };
    let Some(blob) = blobs.0.get(digest) else {
        return Response::new(404, "");
    };
    let Some(range) = request.header("range").strip_prefix("bytes=") else {
        return Response::new(200, blob.clone()).header("Docker-Content-Digest", digest);
    };
    let start: usize = range.trim_end_matches('-').parse().unwrap();
    Response::new(206, &blob[start..]).header(
        "Content-Range",
        format!("bytes {start}-{}/{}", blob.len() - 1, blob.len()),
    )
}

/// Serves one request per connection, one after the other, until it is dropped.
pub struct Server {
    /// `127.0.0.1:PORT`.
    pub host: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    pub fn start(answer: impl FnMut(&Request) -> Response + Send + 'static) -> Self {
        Self::start_with(None, answer)
    }

    pub fn start_with(
        tls: Option<Arc<rustls::ServerConfig>>,
        mut answer: impl FnMut(&Request) -> Response + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::downgrade(&requests);
        std::thread::spawn(move || {
            while let (Ok((stream, _)), Some(log)) = (listener.accept(), log.upgrade()) {
                let mut logged = |request: &Request| {
                    log.lock().push(request.clone());
                    answer(request)
                };
                let _ = match &tls {
                    None => exchange(stream, &mut logged),
                    Some(tls) => {
                        let connection = rustls::ServerConnection::new(tls.clone()).unwrap();
                        exchange(rustls::StreamOwned::new(connection, stream), &mut logged)
                    }
                };
            }
        });
        Self { host, requests }
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock())
    }

    pub fn image(&self) -> String {
        format!("{}/team/app:v1", self.host)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The thread wakes up and finds its log gone.
        self.requests = Arc::default();
        let _ = TcpStream::connect(&self.host);
    }
}

fn exchange(stream: impl Read + Write, answer: &mut dyn FnMut(&Request) -> Response) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    if !stream.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
        return stream.get_mut().write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    let lines = stream.by_ref().lines().map_while(Result::ok);
    let lines: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let headers = lines[1..].iter().filter_map(|line| line.split_once(": "));
    let mut words = lines[0].split(' ').map(str::to_owned);
    let mut request = Request {
        method: words.next().unwrap(),
        path: words.next().unwrap(),
        body: String::new(),
        headers: headers
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect(),
    };
    let length = request.header("content-length").parse().unwrap_or(0);
    stream.by_ref().take(length).read_to_string(&mut request.body)?;
    let Response {
        status,
        headers,
        mut body,
        cut,
    } = answer(&request);
    let head = format!(
        "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n{headers}\r\n",
        body.len()
    );
    body.truncate(if request.method == "HEAD" { 0 } else { cut });
    stream.get_mut().write_all(&[head.into_bytes(), body].concat())?;
    stream.get_mut().flush()
}

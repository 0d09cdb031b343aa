//! The cluster of the sleep tests, and its clients.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use skiff_tests::{Host, Lan, User, deadline, eventually, shell_pod};

use crate::nodes::Place;

/// Servers, and two nodes that each have a client pod in the namespace `default`.
pub struct Site {
    /// The pods `client-0` and `client-1`.
    pub pods: [Place; 2],
    /// A machine outside the cluster.
    pub outside: Place,
    pub nodes: [Host; 2],
    pub servers: Vec<Host>,
}

impl Site {
    pub fn start(user: User, servers: usize) -> Result<Self> {
        let lan = Lan::new()?;
        let servers = (0..servers).map(|_| lan.host(user)).collect::<Result<Vec<_>>>()?;
        let first = &servers[0];
        first.serve("")?;
        for server in &servers[1..] {
            server.serve([
                "--join",
                &first.url(),
                "--token",
                first.skiff("token --server").succeeds()?.trim(),
            ])?;
        }
        let nodes = [lan.host(user)?, lan.host(user)?];
        super::together(&nodes, |node| node.join_monitored(first, ""))?;
        let client = |number: usize| {
            let mut pod = shell_pod(
                &format!("client-{number}"),
                &first.image("v1")?,
                "exec sleep 99999",
            );
            pod["spec"]["nodeName"] = json!(nodes[number].name());
            pod["spec"]["terminationGracePeriodSeconds"] = json!(0);
            first
                .kubectl_with_input("create -f -", pod.to_string())
                .succeeds()?;
            eventually("the client pod", || {
                let process = nodes[number]
                    .processes()
                    .into_iter()
                    .find(|one| one.command == "sleep 99999");
                Place::beside_process(process.context("no process")?.pid)
            })
        };
        Ok(Self {
            pods: [client(0)?, client(1)?],
            outside: Place::in_netns(lan.switch())?,
            nodes,
            servers,
        })
    }

    pub fn print_logs(&self) {
        for host in self.servers.iter().chain(&self.nodes) {
            eprintln!("{}\n{}", host.name(), host.last_words());
        }
    }
}

/// A route from a client to a Service.
pub struct Route<'a> {
    pub name: String,
    pub from: &'a Place,
    pub to: SocketAddr,
    pub host: String,
}

impl Route<'_> {
    pub fn connect(&self) -> Result<TcpStream> {
        let stream = self
            .from
            .run(|| TcpStream::connect_timeout(&self.to, deadline()).context("connect"))?;
        stream.set_read_timeout(Some(deadline()))?;
        Ok(stream)
    }

    /// Returns the whole response, whatever its status.
    pub fn exchange(&self, mut stream: TcpStream, path: &str, agent: &str) -> Result<String> {
        let request = format!(
            "GET {path} HTTP/1.0\r\nHost: {}\r\nUser-Agent: {agent}\r\n\r\n",
            self.host
        );
        stream.write_all(request.as_bytes()).context("write")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).context("read")?;
        Ok(response)
    }

    /// Requests the page on an open connection, and returns the name of the pod that served it.
    pub fn get_on(&self, stream: TcpStream) -> Result<String> {
        let response = self.exchange(stream, "/", "test")?;
        let (_, pod) = response.rsplit_once(" from ").unwrap_or_default();
        ensure!(
            response.contains(" 200 OK\r\n") && pod.ends_with('\n'),
            "the response is {response:?}"
        );
        Ok(pod.trim().to_owned())
    }

    /// Requests the page as [`Self::get_on`] does, on a new connection.
    pub fn get(&self) -> Result<String> {
        self.connect()
            .and_then(|stream| self.get_on(stream))
            .with_context(|| self.name.clone())
    }

    /// Waits until the node has set this route up.
    pub fn wait(&self) -> Result<()> {
        eventually("the route", || self.get()).map(drop)
    }
}

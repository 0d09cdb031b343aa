//! Hollow nodes: thousands of simulated nodes in one process, for `tests/bench/scale`.
//!
//! Each node has its own certificate, and sends the requests of the real agent through the agent's client:
//! `node.rs` registers it and sends its heartbeats, `watch.rs` and `endpoints.rs` follow the cluster, and
//! `pod.rs` takes a pod from its volumes to its deletion. With the idle tunnel, that makes two connections.
//! There are no containers, no pod network and no TCP keepalives.
//!
//! Each line on standard input is a command, and is answered with the counters of `stats.rs` as one line of
//! JSON: `stats` does nothing else, `latency` adds the p99 since its last use, and `start` releases the pods
//! that `--hold` keeps back. The process ends when its input does.

mod client;
mod credentials;
mod endpoints;
mod node;
mod objects;
mod pod;
mod stats;
mod tunnel;
mod volumes;
mod watch;

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use anyhow::{Result, bail};
use clap::Parser;
use futures::StreamExt as _;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    runtime::{Builder, Handle, Runtime},
    sync::Semaphore,
};

use crate::{client::Client, credentials::Authority, node::Node, stats::Stats};

/// Nodes that register, or list what they watch, at the same time.
const JOIN_CONCURRENCY: usize = 16;

/// Simulated nodes that make the agent's API traffic
#[derive(Parser)]
struct Options {
    /// Address of the API server
    #[arg(long, value_name = "IP:PORT")]
    server: SocketAddr,
    /// Directory with ca.crt and ca.key, of the CA that signed the server's certificate and may sign clients'
    #[arg(long, value_name = "DIR")]
    pki: PathBuf,
    /// Number of nodes
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=30_000))]
    nodes: u16,
    /// The server is a kube-apiserver: open no tunnel, look up no cluster image, and watch as the kubelet and
    /// kube-proxy do
    #[arg(long)]
    kubernetes: bool,
    /// Only register the nodes and renew their leases: open no tunnel, watch nothing and run no pods
    #[arg(long)]
    leases_only: bool,
    /// Watches to leave out, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = watch::DISCARDED.map(|watch| watch.name))]
    without: Vec<String>,
    /// Start no pod before the command `start`
    #[arg(long)]
    hold: bool,
    /// Pods that start or stop at the same time, over all nodes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    concurrency: u16,
}

/// State that all nodes share.
struct Fleet {
    options: Options,
    stats: Arc<Stats>,
    /// A pod holds one permit while it starts or stops.
    permits: Semaphore,
    /// The thread that reads the watches whose events are discarded. Real nodes decompress those on a CPU
    /// each. On the main thread, that work for all nodes would delay every call, until their leases expire.
    discarding: Handle,
}

/// Returns a runtime that alternates between its own tasks and those that the other thread wakes.
fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread()
        .global_queue_interval(2)
        .enable_all()
        .build()
}

/// Starts a thread with a runtime of its own, which lasts as long as the process.
fn start_thread() -> Result<Handle> {
    let runtime = runtime()?;
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(handle)
}

fn main() -> Result<()> {
    runtime()?.block_on(run())
}

async fn run() -> Result<()> {
    let options = Options::parse();
    let authority = Authority::open(&options.pki)?;
    let permits = usize::from(options.concurrency);
    let mut withheld = if options.hold { permits } else { 0 };
    let fleet = Arc::new(Fleet {
        options,
        stats: Arc::default(),
        permits: Semaphore::new(permits - withheld),
        discarding: start_thread()?,
    });
    let nodes = (0..fleet.options.nodes).map(|index| {
        let name = format!("hollow-{index:05}");
        let client = Client::new(
            fleet.options.server,
            authority.node_tls(&name)?,
            Arc::clone(&fleet.stats),
        );
        Ok(Arc::new(Node::new(index, name, client, Arc::clone(&fleet))))
    });
    tokio::spawn(join(nodes.collect::<Result<_>>()?));

    let mut commands = BufReader::new(tokio::io::stdin()).lines();
    while let Some(command) = commands.next_line().await? {
        let mut report = fleet.stats.report();
        match command.trim() {
            "stats" => {}
            "latency" => report["p99_ms"] = fleet.stats.take_p99_ms().into(),
            "start" => fleet.permits.add_permits(std::mem::take(&mut withheld)),
            other => bail!("unknown command {other:?}: use stats, latency or start"),
        }
        println!("{report}");
    }
    Ok(())
}

/// Registers all nodes before any of them watches, so that no registration is sent to thousands of watchers.
async fn join(nodes: Vec<Arc<Node>>) {
    futures::stream::iter(&nodes)
        .for_each_concurrent(JOIN_CONCURRENCY, |node| node.register())
        .await;
    futures::stream::iter(&nodes)
        .for_each_concurrent(JOIN_CONCURRENCY, |node| async {
            if !node.fleet.options.leases_only {
                node.start_watches().await;
            }
            node.fleet.stats.ready_nodes.add(1);
        })
        .await;
}

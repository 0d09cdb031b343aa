//! Hollow nodes: thousands of simulated nodes in one process, for `tests/bench/scale`.
//!
//! Each node has its own certificate and connection, and sends the requests of the real agent: `node.rs` registers it
//! and sends its heartbeats, `watch.rs` lists its watches, and `pod.rs` takes a pod from its volumes to its deletion.
//! There are no containers, no network and no tunnel for `exec` and logs. The connection is HTTP/2, where the agent
//! opens one HTTP/1.1 connection per watch, so that 5,000 nodes need 5,000 descriptors.
//!
//! Each line on standard input is a command, and is answered with the counters of `stats.rs` as one line of JSON:
//! `stats` does nothing else, `reset` first clears the latencies, and `start` releases the pods that `--hold` keeps
//! back. The process ends when its input does.

mod client;
mod credentials;
mod node;
mod objects;
mod pod;
mod stats;
mod volumes;
mod watch;

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use anyhow::{Result, bail};
use clap::Parser;
use futures::StreamExt as _;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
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
    /// Only register the nodes and renew their leases: watch nothing and run no pods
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
    stats: Arc<Stats>,
    /// A pod holds one permit while it starts or stops.
    permits: Semaphore,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Arc::new(Options::parse());
    let authority = Authority::open(&options.pki)?;
    let permits = usize::from(options.concurrency);
    let mut withheld = if options.hold { permits } else { 0 };
    let fleet = Arc::new(Fleet {
        stats: Arc::default(),
        permits: Semaphore::new(permits - withheld),
    });
    let nodes = (0..options.nodes).map(|index| {
        let name = format!("hollow-{index:05}");
        let client = Client::new(
            options.server,
            authority.node_tls(&name)?,
            Arc::clone(&fleet.stats),
        );
        Ok(Arc::new(Node::new(index, name, client, Arc::clone(&fleet))))
    });
    tokio::spawn(join(nodes.collect::<Result<_>>()?, options));

    let mut commands = BufReader::new(tokio::io::stdin()).lines();
    while let Some(command) = commands.next_line().await? {
        match command.trim() {
            "stats" => {}
            "reset" => fleet.stats.reset_latencies(),
            "start" => fleet.permits.add_permits(std::mem::take(&mut withheld)),
            other => bail!("unknown command {other:?}: use stats, reset or start"),
        }
        println!("{}", fleet.stats.report());
    }
    Ok(())
}

/// Registers all nodes before any of them watches, so that no registration is sent to thousands of watchers.
async fn join(nodes: Vec<Arc<Node>>, options: Arc<Options>) {
    futures::stream::iter(&nodes)
        .for_each_concurrent(JOIN_CONCURRENCY, |node| node.register())
        .await;
    futures::stream::iter(&nodes)
        .for_each_concurrent(JOIN_CONCURRENCY, |node| async {
            if !options.leases_only {
                node.start_watches(&options.without).await;
            }
            node.fleet.stats.ready_nodes.add(1);
        })
        .await;
}

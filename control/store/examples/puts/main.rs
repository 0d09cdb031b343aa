//! Durable puts per second: 1 KiB values that do not compress, 1, 8 and 64 clients, each waiting for its
//! answer.
//!
//! ```text
//! puts member DIRECTORY ID CLIENT_ADDRESS PEER_ADDRESS...     runs one member of a store; prints `ready` when it serves
//! puts load ADDRESS [SECONDS [RATE]]                          loads such a member, or an etcd
//! ```
//! A member serves etcd's gRPC call for puts, so both stores have the same client, protocol and number of
//! processes. `PEER_ADDRESS` lists all members in the order of their IDs, from 1. Member 1 leads.
//!
//! `load` prints one line per number of clients: `puts CLIENTS PER_SECOND P50_MS P99_MS`. With a `RATE` (per
//! second, in total), 64 clients send on a fixed schedule, and latency counts from when a put was due.
//! `tests/bench/store` runs both.

mod grpc;
mod member;

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use bytes::Bytes;

const VALUE_BYTES: usize = 1024;
const KEYS: usize = 10_000;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [command, dir, id, address, peers @ ..] if command == "member" => {
            let peers: Result<Vec<SocketAddr>, _> = peers.iter().map(|peer| peer.parse()).collect();
            let listener = tokio::net::TcpListener::bind(address).await?;
            let store = member::open(
                dir.as_ref(),
                id.parse().context("ID")?,
                &peers.context("PEER_ADDRESS")?,
            )
            .await?;
            println!("ready");
            grpc::serve(listener, store).await
        }
        [command, address, numbers @ ..] if command == "load" => {
            let mut numbers = numbers.iter().map(|text| text.parse::<u32>());
            let seconds = numbers.next().transpose().context("SECONDS")?.unwrap_or(5);
            load(address, seconds, numbers.next().transpose().context("RATE")?).await
        }
        _ => bail!(
            "usage: puts member DIRECTORY ID CLIENT_ADDRESS PEER_ADDRESS... | puts load ADDRESS [SECONDS [RATE]]"
        ),
    }
}

async fn load(address: &str, seconds: u32, rate: Option<u32>) -> anyhow::Result<()> {
    let steps: &[usize] = if rate.is_some() { &[64] } else { &[1, 8, 64] };
    for &clients in steps {
        let mut targets = Vec::new();
        for _ in 0..clients.min(8) {
            targets.push(grpc::Client::connect(address).await?);
        }
        let interval = rate.map(|rate| Duration::from_secs(1) * clients as u32 / rate);
        step(&targets, clients, interval, Duration::from_secs(seconds.into())).await?;
    }
    Ok(())
}

/// `interval`: between the puts of a client; `None`: each follows the answer to the one before.
#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark is not part of the server"
)]
async fn step(
    targets: &[grpc::Client],
    clients: usize,
    interval: Option<Duration>,
    length: Duration,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let mut tasks = Vec::new();
    for client in 0..clients {
        let target = targets[client % targets.len()].clone();
        tasks.push(tokio::spawn(async move {
            let mut latencies = Vec::new();
            let mut number = client;
            let mut random = client as u64 + 1;
            // A late client catches up.
            let mut ticks = interval.map(|interval| {
                let first = started + interval * client as u32 / clients as u32;
                tokio::time::interval_at(first.into(), interval)
            });
            while started.elapsed() < length {
                let key = format!("/registry/core/configmaps/bench/{:06}", number % KEYS);
                number += clients;
                let value = noise(&mut random, VALUE_BYTES);
                let begun = match &mut ticks {
                    Some(ticks) => ticks.tick().await.into_std(),
                    None => Instant::now(),
                };
                target.put(key.as_bytes(), &value).await?;
                latencies.push(begun.elapsed());
            }
            anyhow::Ok(latencies)
        }));
    }
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await??);
    }
    let elapsed = started.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let at = |part: f64| latencies[((latencies.len() - 1) as f64 * part) as usize].as_secs_f64() * 1e3;
    println!(
        "puts {clients} {:.0} {:.3} {:.3}",
        latencies.len() as f64 / elapsed,
        at(0.5),
        at(0.99)
    );
    Ok(())
}

/// A value that does not compress (xorshift64).
fn noise(random: &mut u64, length: usize) -> Bytes {
    let mut value = Vec::with_capacity(length);
    while value.len() < length {
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        value.extend_from_slice(&random.to_le_bytes());
    }
    value.into()
}

//! A server that is about to run out of file descriptors. This is a separate target, because the limit
//! applies to the whole process.

mod support;

use std::{fs::File, os::fd::AsRawFd as _};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use support::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn the_last_descriptors_are_not_for_connections() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    let taken: Vec<File> = (0..100)
        .map(|_| File::open("/dev/null"))
        .collect::<Result<_, _>>()?;
    let highest = taken
        .iter()
        .map(|file| file.as_raw_fd())
        .max()
        .unwrap_or_default();
    let limit = Rlimit {
        current: Some(u64::try_from(highest)? + 64),
        ..getrlimit(Resource::Nofile)
    };
    setrlimit(Resource::Nofile, limit)?;
    assert!(client.get("/livez").await.is_err());
    drop(taken);
    assert_eq!(client.get("/livez").await?.code, 200);
    cluster.stop().await;
    Ok(())
}

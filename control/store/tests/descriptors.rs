//! Tests the store without free file descriptors. It is a separate binary because the limit applies to the
//! whole process.

use std::fs::File;

use bytes::Bytes;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use skiff_store::{Config, Error, Op, Store, Txn, Value};

/// A mebibyte that does not compress.
fn put(number: usize) -> Txn {
    let mut bytes = vec![0; 1 << 20];
    rand::Rng::fill_bytes(&mut rand::rng(), &mut bytes);
    let value = Value {
        bytes: bytes.into(),
        revision_at: None,
    };
    Txn {
        compare: vec![],
        ops: vec![Op::Put(Bytes::from(format!("/{number}")), value)],
    }
}

/// The log needs a file descriptor for each of its 8 MiB files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_descriptors_writes_wait_and_go_on_when_there_are_some() {
    let limit = Rlimit {
        current: Some(128),
        ..getrlimit(Resource::Nofile)
    };
    setrlimit(Resource::Nofile, limit).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    // All of them, then all but one.
    let mut number = 0;
    for left in 0..2 {
        let mut taken: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
        taken.truncate(taken.len() - left);
        let refused = loop {
            match store.commit(put(number)).await {
                Ok(_) => number += 1,
                Err(error) => break error,
            }
            assert!(number < 30, "no file was begun");
        };
        assert!(matches!(refused, Error::Unavailable(_)), "{refused}");
        drop(taken);
        while let Err(error) = store.commit(put(number)).await {
            assert!(matches!(error, Error::Unavailable(_)), "{error}");
        }
        number += 1;
    }
    assert_eq!(store.count(b"/"), number);
}

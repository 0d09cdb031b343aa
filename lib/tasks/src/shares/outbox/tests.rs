//! The outbox against a server in memory, on a paused clock.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
};

use tokio::task::{JoinHandle, JoinSet};

use super::*;

const MAX_LAG: usize = 128;
/// A time in which every write succeeds or is given up.
const LONG: Duration = Duration::from_secs(100_000);

#[derive(Clone, Copy)]
enum Fault {
    Hang,
    Fail(WriteFailure),
}

const AWAY: Fault = Fault::Fail(WriteFailure::Unavailable);
const REFUSE: Fault = Fault::Fail(WriteFailure::Refused);

#[derive(Default)]
struct Server {
    /// The numbers of the stored items, in order.
    stored: Vec<usize>,
    /// The faults, by tenant.
    faults: BTreeMap<&'static str, Fault>,
}

struct Request {
    server: Arc<Mutex<Server>>,
    tenant: &'static str,
    number: usize,
}

impl Outgoing for Request {
    async fn write(&self) -> Result<(), WriteFailure> {
        // Later requests often overtake earlier ones.
        sleep(Duration::from_millis(100 - self.number as u64 * 37 % 90)).await;
        let fault = self.server.lock().faults.get(self.tenant).copied();
        match fault {
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::Fail(failure)) => Err(failure),
            None => {
                self.server.lock().stored.push(self.number);
                Ok(())
            }
        }
    }

    fn retry_delay(_retries: u32) -> Duration {
        Duration::from_secs(5)
    }
}

#[derive(Clone)]
struct Setup {
    outbox: Arc<Outbox<Request>>,
    server: Arc<Mutex<Server>>,
    losses: Arc<Losses>,
    hasher: RandomState,
}

impl Setup {
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    fn start(max_lag: usize) -> (Self, JoinHandle<()>) {
        let losses = Arc::<Losses>::default();
        let outbox = Arc::new(Outbox::new(max_lag, losses.clone()));
        let setup = Self {
            outbox: outbox.clone(),
            server: Arc::default(),
            losses,
            hasher: RandomState::new(),
        };
        (setup, tokio::spawn(async move { outbox.run().await }))
    }

    fn push_with_key(&self, tenant: &'static str, key: u64, number: usize) {
        let server = self.server.clone();
        self.outbox.push(
            tenant,
            key,
            Request {
                server,
                tenant,
                number,
            },
        );
    }

    /// Queues an item whose key no other has.
    fn push(&self, tenant: &'static str, number: usize) {
        let key = self.hasher.hash_one((tenant, number));
        self.push_with_key(tenant, key, number);
    }

    /// Returns how long work in a tenant waits for room.
    async fn wait(&self, tenant: &str) -> Duration {
        let begun = Instant::now();
        self.outbox.reserve(tenant, 1).await;
        begun.elapsed()
    }

    /// Returns the number of stored items, and the counts of dropped ones.
    fn totals(&self) -> (usize, [u64; 3]) {
        let stored = self.server.lock().stored.len();
        (stored, self.losses.counts().map(|(_, count)| count))
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_reserves_room_loses_no_item_however_much_faster_than_the_server_it_is() {
    // The first shape is a node's, whose pods start one by one. The others are the scheduler's batches.
    for (max_lag, batch, tenants) in [
        (MAX_LAG, 3, &["a"][..]),
        (CAPACITY / 2, 256, &["a"]),
        (CAPACITY / 2, 256, &["a", "b", "c", "d"]),
    ] {
        let (setup, _writer) = Setup::start(max_lag);
        let batches = (CAPACITY + 1000) / batch;
        let mut work = JoinSet::new();
        for number in 0..batches {
            let setup = setup.clone();
            let tenant = tenants[number * tenants.len() / batches];
            work.spawn(async move {
                let _room = setup.outbox.reserve(tenant, batch).await;
                sleep(Duration::from_millis(1)).await;
                for item in number * batch..(number + 1) * batch {
                    setup.push(tenant, item);
                }
            });
            // A node has few pods at a time.
            if work.len() == 100 {
                work.join_next().await.unwrap().unwrap();
            }
        }
        work.join_all().await;
        sleep(LONG).await;
        assert_eq!(setup.totals(), (batches * batch, [0; 3]), "{tenants:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_holds_up_only_its_own_tenant_and_not_for_long_if_the_server_takes_none_of_it() {
    for fault in [AWAY, REFUSE, Fault::Hang] {
        let (setup, _writer) = Setup::start(MAX_LAG);
        setup.server.lock().faults.insert("red", fault);
        for item in 0..CAPACITY + 100 {
            setup.push("red", item);
        }
        assert_eq!(setup.wait("blue").await, Duration::ZERO);
        setup.push("blue", 0);
        assert_eq!(setup.wait("blue").await, Duration::ZERO);
        assert_eq!(setup.wait("red").await, STALL_TIMEOUT);
        assert_eq!(setup.wait("red").await, Duration::ZERO);
        assert_eq!(setup.totals().0, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn items_with_one_key_are_stored_in_order() {
    let (setup, _writer) = Setup::start(MAX_LAG);
    for number in 0..100 {
        setup.push_with_key("a", number as u64 % 3, number);
    }
    sleep(LONG).await;
    let mut stored = setup.server.lock().stored.clone();
    assert!(!stored.is_sorted(), "the keys have waited for each other");
    stored.sort_by_key(|number| number % 3);
    let expected = (0..3).flat_map(|key| (key..100).step_by(3));
    assert_eq!(stored, Vec::from_iter(expected));
}

#[tokio::test(start_paused = true)]
async fn items_outlast_a_short_outage() {
    let (setup, _writer) = Setup::start(MAX_LAG);
    setup.server.lock().faults.insert("a", AWAY);
    for number in 0..50 {
        setup.push("a", number);
    }
    sleep(RETRY_PERIOD / 2).await;
    setup.server.lock().faults.clear();
    sleep(LONG).await;
    assert_eq!(setup.totals(), (50, [0; 3]));
    assert!(setup.outbox.ledger.accounts.lock().by_tenant.is_empty());
}

#[tokio::test(start_paused = true)]
async fn each_dropped_item_is_counted_with_its_reason() {
    let (setup, writer) = Setup::start(MAX_LAG);
    setup.server.lock().faults = BTreeMap::from([("refused", REFUSE), ("away", AWAY), ("hung", Fault::Hang)]);
    setup.push("refused", 0);
    setup.push("away", 0);
    sleep(LONG).await;
    assert_eq!(setup.totals(), (0, [0, 1, 1]));

    for item in 0..CAPACITY + 5 {
        setup.push("hung", item);
    }
    assert_eq!(setup.totals(), (0, [5, 1, 1]));

    let losses = setup.losses.clone();
    drop(setup);
    writer.abort();
    assert!(writer.await.unwrap_err().is_cancelled());
    assert_eq!(losses.counts()[2], ("unavailable", 1 + CAPACITY as u64));
}

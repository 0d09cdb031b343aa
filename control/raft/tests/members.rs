//! Three members in one process, over channels: joining, forwarding, failover, snapshots, restarts.

mod faults;

use std::{
    collections::HashMap,
    io::ErrorKind,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use bytes::Bytes;
use skiff_raft::{
    Attempt, Config, Error, FinalCheckpoint, FirstStart, Group, Job, Position, StateMachine, Transport,
    change_of,
    eraftpb::{ConfChangeType, Message, MessageType},
};

use self::faults::{Fault, FaultSwitch};

/// The simulated checkpoint disk of a [`List`] of applied entries. The disk outlives the list.
#[derive(Default)]
struct Disk {
    checkpoint: Option<(Position, Vec<Bytes>)>,
    full: bool,
    /// Whether the next job that makes or receives a snapshot panics.
    is_faulty: bool,
}

fn panic_if_faulty(disk: &Mutex<Disk>) {
    let is_faulty = std::mem::take(&mut disk.lock().unwrap().is_faulty);
    assert!(!is_faulty, "a planted fault");
}

struct List {
    items: Arc<Mutex<Vec<Bytes>>>,
    disk: Arc<Mutex<Disk>>,
    checkpoint_bytes: u64,
}

impl StateMachine for List {
    type Output = usize;

    fn restored(&self) -> Option<Position> {
        let disk = self.disk.lock().unwrap();
        let (at, items) = disk.checkpoint.as_ref()?;
        *self.items.lock().unwrap() = items.clone();
        Some(at.clone())
    }

    fn apply(&mut self, _index: u64, _term: u64, data: Bytes) -> Result<usize, String> {
        let mut items = self.items.lock().unwrap();
        items.push(data);
        Ok(items.len())
    }

    fn checkpoint_due(&self, log_bytes: u64) -> bool {
        log_bytes >= self.checkpoint_bytes
    }

    fn checkpoint(&mut self, at: Position) -> Job<()> {
        let items = self.items.lock().unwrap().clone();
        let disk = self.disk.clone();
        Box::new(move || {
            disk.lock().unwrap().checkpoint = Some((at, items));
            Ok(())
        })
    }

    fn snapshot(&mut self, _at: Position) -> Job<Vec<u8>> {
        let items = self.items.lock().unwrap().clone();
        let disk = self.disk.clone();
        Box::new(move || {
            panic_if_faulty(&disk);
            Ok(items.join(&b'\n'))
        })
    }

    fn receive(&mut self, at: Position, data: Bytes) -> Attempt {
        let disk = self.disk.clone();
        Box::new(move || {
            let items = data
                .split(|byte| *byte == b'\n')
                .map(Bytes::copy_from_slice)
                .collect();
            panic_if_faulty(&disk);
            let mut disk = disk.lock().unwrap();
            if disk.full {
                return Err(ErrorKind::StorageFull.into());
            }
            disk.checkpoint = Some((at.clone(), items));
            Ok(())
        })
    }

    fn install(&mut self, at: &Position) {
        let disk = self.disk.lock().unwrap();
        let (position, items) = disk.checkpoint.as_ref().unwrap();
        assert_eq!(position, at);
        *self.items.lock().unwrap() = items.clone();
    }

    fn closed(&mut self, _reason: &str) {}
}

type Wires = Arc<Mutex<HashMap<u64, Group<usize>>>>;

/// A proposal that is lost with its connection.
const LOST: &[u8] = b"lost";

/// A transport that delivers at once to the members that are plugged in.
struct Wire(Wires);

impl Transport for Wire {
    fn send(&mut self, message: Message) {
        let groups = self.0.lock().unwrap();
        let is_proposal = message.get_msg_type() == MessageType::MsgPropose;
        if is_proposal && message.entries.iter().any(|entry| entry.data == LOST) {
            groups[&message.from].unreachable(message.to);
        } else if let Some(group) = groups.get(&message.to) {
            group.receive(message);
        }
    }
}

struct Member {
    id: u64,
    dir: tempfile::TempDir,
    disk: Arc<Mutex<Disk>>,
    items: Arc<Mutex<Vec<Bytes>>>,
    wires: Wires,
    log_fault: FaultSwitch,
}

impl Member {
    fn new(id: u64, wires: &Wires) -> Self {
        let (disk, items) = Default::default();
        Self {
            id,
            dir: tempfile::tempdir().unwrap(),
            disk,
            items,
            wires: wires.clone(),
            log_fault: FaultSwitch::default(),
        }
    }

    async fn start(&self, first_start: FirstStart) -> Group<usize> {
        let config = Config {
            first_start,
            tick: Duration::from_millis(10),
            leader_wait: Duration::from_millis(500),
            answer_wait: Duration::from_secs(20),
            ..Config::new(self.dir.path(), self.id)
        };
        self.items.lock().unwrap().clear();
        let deadline = Instant::now() + Duration::from_secs(10);
        let group = loop {
            let machine = List {
                items: self.items.clone(),
                disk: self.disk.clone(),
                checkpoint_bytes: 2_000,
            };
            let wire = Wire(self.wires.clone());
            match Group::open_layered(config.clone(), machine, wire, self.log_fault.layer()) {
                Ok(group) => break group,
                // The previous run's threads are still closing the log.
                Err(error) if Instant::now() < deadline => {
                    drop(error);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Err(error) => panic!("{error:?}"),
            }
        };
        self.wires.lock().unwrap().insert(self.id, group.clone());
        group
    }

    fn unplug(&self) {
        self.wires.lock().unwrap().remove(&self.id);
    }

    fn items(&self) -> Vec<Bytes> {
        self.items.lock().unwrap().clone()
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn three_led_by_the_first() -> ([Member; 3], [Group<usize>; 3]) {
    let wires = Wires::default();
    let members = [1, 2, 3].map(|id| Member::new(id, &wires));
    let first = members[0].start(FirstStart::Alone).await;
    let second = members[1].start(FirstStart::Join).await;
    let third = members[2].start(FirstStart::Join).await;
    for id in [2, 3] {
        let change = change_of(ConfChangeType::AddNode, id);
        first.change_members(change).await.unwrap();
    }
    let is_led = || second.leadership().borrow().leader == Some(1);
    until("the second knows the leader", is_led).await;
    (members, [first, second, third])
}

/// Proposes until it gets an answer. An unanswered proposal may have been applied, so numbers may appear
/// twice.
async fn write(groups: &[&Group<usize>], text: &str) {
    let deadline = Instant::now() + Duration::from_secs(30);
    for group in groups.iter().cycle() {
        let attempt = tokio::time::timeout(
            Duration::from_secs(3),
            group.propose(Bytes::from(text.to_owned())),
        );
        match attempt.await {
            Ok(Ok(_)) => return,
            Ok(Err(Error::Unavailable(_) | Error::Closed(_))) | Err(_) => assert!(Instant::now() < deadline),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_is_lost_with_the_quorum_names_the_missing_leader() {
    let (members, [first, second, third]) = three_led_by_the_first().await;
    members[0].unplug();
    members[2].unplug();
    first.close(FinalCheckpoint::Skip).await.unwrap();
    third.close(FinalCheckpoint::Skip).await.unwrap();
    let notice = async { second.ended(1) };
    let (refused, ()) = tokio::join!(second.propose(Bytes::from_static(LOST)), notice);
    assert!(
        matches!(&refused, Err(Error::Unavailable(reason)) if reason.contains("no leader")),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_forward_fail_over_catch_up_and_restart() {
    let wires = Wires::default();
    let [one, two, three] = [1, 2, 3].map(|id| Member::new(id, &wires));
    let first = one.start(FirstStart::Alone).await;
    for number in 0..50 {
        first
            .propose(Bytes::from(format!("alone {number}")))
            .await
            .unwrap();
    }
    until("a checkpoint cuts the log", || first.stats().checkpoints > 0).await;

    // New members have empty logs: they start from a snapshot.
    let second = two.start(FirstStart::Join).await;
    let third = three.start(FirstStart::Join).await;
    for id in [2, 3] {
        first
            .change_members(change_of(ConfChangeType::AddLearnerNode, id))
            .await
            .unwrap();
    }
    until("the learners catch up", || {
        two.items().len() == 50 && three.items().len() == 50
    })
    .await;
    for id in [2, 3] {
        first
            .change_members(change_of(ConfChangeType::AddNode, id))
            .await
            .unwrap();
    }

    // Followers accept proposals and reads.
    until("the followers know the leader", || {
        second.leadership().borrow().leader == Some(1)
    })
    .await;
    write(&[&second], "through two").await;
    third.read_index().await.unwrap();
    assert!(
        three.items().contains(&Bytes::from("through two")),
        "a barrier passed without the write before it"
    );

    // A proposal lost in transit to a live leader fails before the caller's timeout.
    let lost = tokio::time::timeout(Duration::from_secs(10), second.propose(LOST.into())).await;
    assert!(
        matches!(&lost, Ok(Err(Error::Unavailable(reason))) if reason.contains("connection")),
        "{lost:?}"
    );

    // The leader stops; the others resume within a few election timeouts.
    one.unplug();
    drop(first);
    write(&[&second, &third], "without one").await;
    let leader = [&second, &third]
        .into_iter()
        .find(|group| group.leadership().borrow().is_leader)
        .unwrap();
    for number in 0..100 {
        write(&[leader], &format!("more {number}")).await;
    }

    // It comes back, finds its old state on disk, and gets what it missed.
    let first = one.start(FirstStart::Alone).await;
    until("one catches up", || one.items().contains(&Bytes::from("more 99"))).await;
    first.read_index().await.unwrap();
    until("all are the same", || {
        one.items() == two.items() && two.items() == three.items()
    })
    .await;
    assert_eq!(
        one.items()[..50],
        (0..50)
            .map(|n| Bytes::from(format!("alone {n}")))
            .collect::<Vec<_>>()
    );

    // Without a majority nothing is acknowledged.
    two.unplug();
    three.unplug();
    drop((second, third));
    let lost = tokio::time::timeout(
        Duration::from_secs(5),
        first.propose(Bytes::from_static(b"alone again")),
    )
    .await;
    assert!(
        matches!(lost, Err(_) | Ok(Err(Error::Unavailable(_)))),
        "{lost:?}"
    );
    // All members restart, and still have the acknowledged writes.
    one.unplug();
    drop(first);
    let first = one.start(FirstStart::Alone).await;
    let second = two.start(FirstStart::Join).await;
    write(&[&first, &second], "again").await;
    until("both have everything", || {
        one.items() == two.items() && one.items().contains(&Bytes::from("again"))
    })
    .await;
    assert!(one.items().contains(&Bytes::from("more 99")));
}

/// The member's log starts with other members, and ends without them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_left_alone_and_starts_again_leads() {
    let wires = Wires::default();
    let [one, two] = [1, 2].map(|id| Member::new(id, &wires));
    let first = one.start(FirstStart::Alone).await;
    let _second = two.start(FirstStart::Join).await;
    for kind in [
        ConfChangeType::AddLearnerNode,
        ConfChangeType::AddNode,
        ConfChangeType::RemoveNode,
    ] {
        first.change_members(change_of(kind, 2)).await.unwrap();
    }
    write(&[&first], "alone").await;
    one.unplug();
    two.unplug();
    drop(first);
    let first = one.start(FirstStart::Alone).await;
    until("it leads", || first.leadership().borrow().is_leader).await;
    assert_eq!(one.items(), ["alone"]);
}

/// A removed member does not campaign, which is how it would otherwise notice that its leader is gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_taken_out_has_no_leader() {
    let (_members, [first, second, _third]) = three_led_by_the_first().await;
    let change = change_of(ConfChangeType::RemoveNode, 2);
    first.change_members(change).await.unwrap();
    until("it has none", || second.leadership().borrow().leader.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_disk_of_the_leader_does_not_cost_it_the_leadership() {
    let (members, [first, _second, _third]) = three_led_by_the_first().await;
    let before = first.leadership().borrow().clone();
    // Ten times the election timeout.
    members[0].log_fault.set(Fault::Slow(Duration::from_secs(2)));
    first.propose(Bytes::from_static(b"slow")).await.unwrap();
    assert_eq!(*first.leadership().borrow(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn a_follower_with_a_slow_disk_does_not_take_its_leader_for_unreachable() {
    let (members, [_first, second, _third]) = three_led_by_the_first().await;
    second.propose(Bytes::from_static(b"quick")).await.unwrap();
    // The others commit at once, and many heartbeats arrive before this member can acknowledge.
    members[1].log_fault.set(Fault::Slow(Duration::from_secs(1)));
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    let mut proposals = Vec::new();
    for _ in 0..16 {
        ticks.tick().await;
        let second = second.clone();
        proposals.push(tokio::spawn(async move {
            second.propose(Bytes::from_static(b"slow")).await
        }));
    }
    for proposal in proposals {
        proposal.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn a_leader_whose_disk_is_full_hands_over_to_one_that_has_space() {
    let (members, [first, second, third]) = three_led_by_the_first().await;
    write(&[&first], "before").await;
    // While two members have no space no other could be elected, so the leader stays, to serve reads.
    for member in &members[..2] {
        member.log_fault.set(Fault::Full);
    }
    let waiting = tokio::spawn({
        let third = third.clone();
        async move { third.propose(Bytes::from("without space")).await }
    });
    tokio::time::timeout(Duration::from_secs(10), third.read_index())
        .await
        .expect("a read is answered")
        .unwrap();
    assert_eq!(third.leadership().borrow().leader, Some(1));
    members[1].log_fault.clear();
    until("another leader", || {
        third
            .leadership()
            .borrow()
            .leader
            .is_some_and(|leader| leader != 1)
    })
    .await;
    waiting.await.unwrap().unwrap();
    write(&[&third, &second], "with two").await;
    let refused = first.propose(Bytes::from("refused")).await;
    assert!(
        matches!(&refused, Err(Error::Unavailable(reason)) if reason.contains("no space")),
        "{refused:?}"
    );
    members[0].log_fault.clear();
    until("all to have it", || {
        let last = Some(Bytes::from("with two"));
        members
            .iter()
            .all(|member| member.items().last() == last.as_ref())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_finds_no_space_is_taken_in_when_there_is() {
    let wires = Wires::default();
    let [one, two] = [1, 2].map(|id| Member::new(id, &wires));
    let first = one.start(FirstStart::Alone).await;
    write(&[&first], "before").await;
    let second = two.start(FirstStart::Join).await;
    two.disk.lock().unwrap().full = true;
    first
        .change_members(change_of(ConfChangeType::AddLearnerNode, 2))
        .await
        .unwrap();
    until("no space for the snapshot", || second.write_error().is_some()).await;
    // Then there is space for the snapshot, but not for the log after it.
    two.log_fault.set(Fault::Full);
    two.disk.lock().unwrap().full = false;
    until("the snapshot on disk", || {
        two.disk.lock().unwrap().checkpoint.is_some()
    })
    .await;
    assert!(second.closed().is_none() && two.items().is_empty());
    two.log_fault.clear();
    until("the snapshot taken in", || two.items() == one.items()).await;
    assert_eq!(second.write_error(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_of_the_log_writer_stops_the_member() {
    let wires = Wires::default();
    let [one, two] = [1, 2].map(|id| Member::new(id, &wires));
    let first = one.start(FirstStart::Alone).await;
    write(&[&first], "before").await;
    let second = two.start(FirstStart::Join).await;
    two.disk.lock().unwrap().is_faulty = true;
    let join = change_of(ConfChangeType::AddLearnerNode, 2);
    first.change_members(join).await.unwrap();
    until("the member stops", || second.closed().is_some()).await;
    assert!(format!("{:?}", second.closed()).contains("panicked"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_whose_job_panics_is_made_again() {
    let wires = Wires::default();
    let [one, two] = [1, 2].map(|id| Member::new(id, &wires));
    let first = one.start(FirstStart::Alone).await;
    write(&[&first], "before").await;
    let _second = two.start(FirstStart::Join).await;
    one.disk.lock().unwrap().is_faulty = true;
    let join = change_of(ConfChangeType::AddLearnerNode, 2);
    first.change_members(join).await.unwrap();
    until("the snapshot taken in", || two.items() == one.items()).await;
    assert!(!one.disk.lock().unwrap().is_faulty, "the job has panicked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_disk_is_full_can_be_closed() {
    let wires = Wires::default();
    let member = Member::new(1, &wires);
    let one = member.start(FirstStart::Alone).await;
    member.log_fault.set(Fault::Full);
    assert!(one.propose(Bytes::from("refused")).await.is_err());
    let closed = tokio::time::timeout(Duration::from_secs(10), one.close(FinalCheckpoint::Skip));
    closed.await.expect("it ends").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_disk_is_full_refuses_reads_for_that_reason() {
    let (members, [first, second, _third]) = three_led_by_the_first().await;
    members[1].log_fault.set(Fault::Full);
    write(&[&first], "with two").await;
    until("the full disk", || second.write_error().is_some()).await;
    // Each read takes a tick until the follower counts as isolated, so the loop covers both states.
    for _ in 0..30 {
        let refused = second.read_index().await.unwrap_err().to_string();
        assert!(refused.contains("no space"), "{refused}");
    }
}

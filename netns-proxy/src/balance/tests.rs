use rand::{SeedableRng, rngs::StdRng};

use super::*;
use crate::{Protocol, kernel::RoundRobin};

fn backend(last: u8) -> Backend {
    Backend {
        address: SocketAddr::from(([10, 42, 0, last], 80)),
        terminating: false,
    }
}

fn client(last: u8) -> Requester {
    Requester {
        client: IpAddr::from([10, 42, 1, last]),
        inside: true,
    }
}

/// Returns the address of the backend picked for the first client.
fn picked(balancer: &mut Balancer, now: Instant, random: &mut StdRng) -> Option<SocketAddr> {
    Some(balancer.pick(client(1), &[], now, random)?.address)
}

fn balancer(count: u8, affinity: Option<Duration>) -> Balancer {
    let mut balancer = Balancer::default();
    balancer.set(&(1..=count).map(backend).collect::<Vec<_>>(), affinity);
    balancer
}

#[test]
fn short_exchanges_spread_within_a_tenth_of_even() {
    let mut random = StdRng::seed_from_u64(1);
    for count in [2_u8, 3, 5, 16] {
        let mut balancer = balancer(count, None);
        let mut given: HashMap<SocketAddr, u64> = HashMap::new();
        for _ in 0..10_000 {
            let chosen = balancer
                .pick(client(1), &[], Instant::now(), &mut random)
                .unwrap();
            *given.entry(chosen.address).or_default() += 1;
            chosen.finished();
        }
        let even = 10_000 / u64::from(count);
        assert_eq!(given.len(), usize::from(count));
        assert!(
            given.values().all(|&one| one.abs_diff(even) * 10 <= even),
            "{given:?}"
        );
    }
}

#[test]
fn a_slow_backend_gets_no_more_than_the_others_have_in_flight() {
    let mut random = StdRng::seed_from_u64(2);
    let mut balancer = balancer(2, None);
    let slow = backend(1).address;
    let mut held = 0;
    for _ in 0..100 {
        let chosen = balancer
            .pick(client(1), &[], Instant::now(), &mut random)
            .unwrap();
        if chosen.address == slow {
            held += 1
        } else {
            chosen.finished()
        }
    }
    assert_eq!(held, 1);
}

#[test]
fn a_client_that_is_not_meant_gets_no_backend() {
    let mut random = StdRng::seed_from_u64(9);
    let mut balancer = balancer(2, None);
    let range = |first: [u8; 4], last: [u8; 4]| IpAddr::from(first)..=IpAddr::from(last);
    balancer.clients = Some([range([10, 42, 2, 0], [10, 42, 2, 255])].into());
    assert_eq!(picked(&mut balancer, Instant::now(), &mut random), None);
    balancer.clients = Some([range([10, 42, 1, 0], [10, 42, 1, 1])].into());
    assert!(picked(&mut balancer, Instant::now(), &mut random).is_some());
}

#[test]
fn every_backend_is_tried_once_and_then_none_is_left() {
    let mut random = StdRng::seed_from_u64(3);
    let mut balancer = balancer(3, None);
    let mut tried = Vec::new();
    while let Some(chosen) = balancer.pick(client(1), &tried, Instant::now(), &mut random) {
        balancer.failed(chosen.address, Instant::now());
        assert!(!tried.contains(&chosen.address));
        tried.push(chosen.address);
    }
    assert_eq!(tried.len(), 3);
}

#[test]
fn a_backend_that_failed_is_passed_over_for_a_while_unless_it_is_the_only_one() {
    let mut random = StdRng::seed_from_u64(4);
    let mut balancer = balancer(2, None);
    let now = Instant::now();
    let bad = balancer.pick(client(1), &[], now, &mut random).unwrap().address;
    balancer.failed(bad, now);
    for _ in 0..20 {
        assert_ne!(
            balancer.pick(client(1), &[], now, &mut random).unwrap().address,
            bad
        );
    }
    let later = now + FIRST_PAUSE;
    assert!((0..20).any(|_| picked(&mut balancer, later, &mut random) == Some(bad)));
    balancer.set(
        &[Backend {
            address: bad,
            terminating: false,
        }],
        None,
    );
    balancer.failed(bad, later);
    assert_eq!(picked(&mut balancer, later, &mut random), Some(bad));
}

#[test]
fn a_terminating_backend_gets_connections_only_when_no_other_is_left() {
    let mut random = StdRng::seed_from_u64(5);
    let mut balancer = Balancer::default();
    let leaving = Backend {
        terminating: true,
        ..backend(1)
    };
    balancer.set(&[leaving.clone(), backend(2)], None);
    for _ in 0..20 {
        let chosen = picked(&mut balancer, Instant::now(), &mut random);
        assert_eq!(chosen, Some(backend(2).address));
    }
    balancer.set(std::slice::from_ref(&leaving), None);
    assert_eq!(
        picked(&mut balancer, Instant::now(), &mut random),
        Some(leaving.address)
    );
}

#[test]
fn a_client_stays_with_its_backend_until_the_timeout_or_until_the_backend_leaves() {
    let mut random = StdRng::seed_from_u64(6);
    let timeout = Duration::from_secs(10);
    let mut balancer = balancer(3, Some(timeout));
    let now = Instant::now();
    let first = picked(&mut balancer, now, &mut random).unwrap();
    for second in 1..30 {
        let again = picked(&mut balancer, now + Duration::from_secs(second), &mut random);
        assert_eq!(again, Some(first), "each connection renews the timeout");
    }
    let leaving = Backend {
        address: first,
        terminating: true,
    };
    let others = (1..=3).map(backend).filter(|one| one.address != first);
    balancer.set(&others.chain([leaving]).collect::<Vec<_>>(), Some(timeout));
    assert_ne!(
        picked(&mut balancer, now + Duration::from_secs(30), &mut random),
        Some(first)
    );
}

#[test]
fn slots_are_for_ready_backends_within_reach_that_have_not_failed() {
    let mut random = StdRng::seed_from_u64(8);
    let mut balancer = balancer(4, None);
    let now = Instant::now();
    let address = |last: u8| SocketAddr::from(([10, 42, 0, last], 80));
    let in_round_robin = |balancer: &mut Balancer, now| {
        // The fourth is on another node.
        let (round_robin, until) = balancer.round_robin(
            Protocol::Tcp,
            now,
            |ip| ip != IpAddr::from([10, 42, 0, 4]),
            &HashMap::new(),
        );
        let backends = round_robin.backends.into_iter().map(SocketAddr::V4);
        (backends.collect::<Vec<_>>(), round_robin.others, until)
    };
    let all = [1, 2, 3].map(address).to_vec();
    assert_eq!(in_round_robin(&mut balancer, now), (all.clone(), 1, None));
    // A client that reaches the proxy at a cluster address gets the remaining backend's slot.
    for _ in 0..20 {
        assert_eq!(picked(&mut balancer, now, &mut random), Some(address(4)));
    }
    let elsewhere = Requester {
        inside: false,
        ..client(1)
    };
    let picks = (0..20).map(|_| balancer.pick(elsewhere, &[], now, &mut random).unwrap().address);
    assert!(picks.collect::<std::collections::BTreeSet<_>>().len() > 2);

    balancer.failed(address(2), now);
    let pause_ends = Some(now + FIRST_PAUSE);
    assert_eq!(
        in_round_robin(&mut balancer, now),
        ([1, 3].map(address).to_vec(), 1, pause_ends)
    );
    // Then the proxy tries it first.
    let later = now + FIRST_PAUSE;
    assert_eq!(
        in_round_robin(&mut balancer, later),
        ([1, 3].map(address).to_vec(), 2, None)
    );
    let load = Arc::clone(balancer.loads().find(|load| load.address == address(2)).unwrap());
    balancer.succeeded(&load);
    assert_eq!(in_round_robin(&mut balancer, later), (all, 1, None));
}

#[test]
fn a_failed_udp_backend_gets_its_slots_back_by_itself() {
    let mut balancer = balancer(2, None);
    let now = Instant::now();
    let in_round_robin = |balancer: &mut Balancer, now| {
        let (round_robin, until) = balancer.round_robin(Protocol::Udp, now, |_| true, &HashMap::new());
        let last = round_robin
            .backends
            .iter()
            .map(|backend| backend.ip().octets()[3]);
        (last.collect::<Vec<_>>(), round_robin.others, until)
    };
    let load = Arc::clone(balancer.loads().next().unwrap());
    let pause_ends = now + FIRST_PAUSE;
    let trial_ends = now + FIRST_PAUSE + MAX_PAUSE;
    balancer.failed(backend(1).address, now);
    assert_eq!(in_round_robin(&mut balancer, now), (vec![2], 0, Some(pause_ends)));
    balancer.failed(backend(2).address, now);
    let all_pause = (vec![1, 2], 0, Some(pause_ends));
    assert_eq!(
        in_round_robin(&mut balancer, now),
        all_pause,
        "there is no better one"
    );
    let again = (vec![1, 2], 0, Some(trial_ends));
    assert_eq!(in_round_robin(&mut balancer, pause_ends), again);
    assert!(load.has_failed());
    assert_eq!(in_round_robin(&mut balancer, trial_ends), (vec![1, 2], 0, None));
    assert!(!load.has_failed());
}

#[test]
fn a_backend_with_fewer_connections_gets_more_slots() {
    let shares = |in_flight: &[u64]| {
        let mut others = 1;
        (round_robin::shares(in_flight, &mut others), others)
    };
    assert_eq!(shares(&[]), (vec![], 1));
    assert_eq!(shares(&[0, 7, 3]), (vec![1, 1, 1], 1), "too few to tell");
    assert_eq!(shares(&[1000, 1100, 950]), (vec![1, 1, 1], 1), "much the same");
    assert_eq!(shares(&[1000, 1000, 0]), (vec![1, 1, 4], 2), "a new one");
    assert_eq!(shares(&[100, 300]), (vec![4, 1], 2));
    assert_eq!(
        shares(&[100, 100, 100, 100, 1000]),
        (vec![4, 4, 4, 4, 1], 2),
        "a slow one"
    );
}

#[test]
fn a_port_that_decides_per_connection_has_no_slots() {
    let now = Instant::now();
    let mut affine = balancer(2, Some(Duration::from_secs(1)));
    assert_eq!(
        affine.round_robin(Protocol::Tcp, now, |_| true, &HashMap::new()),
        (RoundRobin::default(), None)
    );
    let mut far = balancer(2, None);
    assert_eq!(
        far.round_robin(Protocol::Tcp, now, |_| false, &HashMap::new()),
        (RoundRobin::default(), None)
    );
    let mut alone = balancer(1, None);
    assert!(
        alone
            .round_robin(Protocol::Tcp, now, |_| true, &HashMap::new())
            .0
            .is_alone
    );
    alone.set(
        &[Backend {
            terminating: true,
            ..backend(1)
        }],
        None,
    );
    assert_eq!(
        alone.round_robin(Protocol::Tcp, now, |_| true, &HashMap::new()),
        (RoundRobin::default(), None)
    );
}

#[test]
fn resets_with_answers_between_them_are_not_in_a_row() {
    let now = Instant::now();
    let mut balancer = balancer(1, None);
    let load = Arc::clone(balancer.loads().next().unwrap());
    for given in [100, 200, 300, 400, 500] {
        load.reset_after(given, 3);
        balancer.reset(load.address, now);
        assert!(!load.resets(), "after {given}");
    }
    for given in [501, 502] {
        load.reset_after(given, 3);
        balancer.reset(load.address, now);
    }
    assert!(load.resets());
}

#[test]
fn forgotten_clients_do_not_pile_up() {
    let mut random = StdRng::seed_from_u64(7);
    let mut balancer = balancer(2, Some(Duration::from_secs(1)));
    let start = Instant::now();
    for number in 0..100_000_u32 {
        let client = Requester {
            client: IpAddr::from(number.to_be_bytes()),
            inside: true,
        };
        let now = start + Duration::from_millis(u64::from(number));
        let chosen = balancer.pick(client, &[], now, &mut random).unwrap();
        chosen.finished();
    }
    assert!(
        balancer.preferences.len() <= 2 * FIRST_SWEEP,
        "{}",
        balancer.preferences.len()
    );
}

#[test]
fn a_backend_that_resets_what_it_takes_is_passed_over_until_it_answers() {
    let mut random = StdRng::seed_from_u64(8);
    let mut balancer = balancer(2, None);
    let now = Instant::now();
    let bad = backend(1).address;
    let load = Arc::clone(balancer.loads().find(|load| load.address == bad).unwrap());
    let mut share = |balancer: &mut Balancer, now| {
        (0..20)
            .map(|_| picked(balancer, now, &mut random))
            .filter(|backend| *backend == Some(bad))
            .count()
    };
    for _ in 1..MAX_RESETS {
        balancer.reset(bad, now);
    }
    assert!(share(&mut balancer, now) > 0, "a few resets are no fault");
    balancer.reset(bad, now);
    assert_eq!(share(&mut balancer, now), 0);
    let later = now + FIRST_PAUSE;
    assert!(share(&mut balancer, later) > 0, "it is given another chance");
    balancer.reset(bad, later);
    assert_eq!(
        share(&mut balancer, later + FIRST_PAUSE),
        0,
        "the next pause is longer"
    );
    load.answered();
    assert!(!load.resets());
    balancer.reset(bad, later + MAX_PAUSE);
    assert!(
        share(&mut balancer, later + MAX_PAUSE) > 0,
        "the count begins again"
    );
}

#[test]
fn both_paths_together_are_even_for_every_kind_of_client() {
    const ROUNDS: u32 = 600;
    let mut random = StdRng::seed_from_u64(9);
    let now = Instant::now();
    let ip = |last: u8| backend(last).address.ip();
    for (count, local) in (1..=4_u8).flat_map(|count| (0..=count).map(move |local| (count, local))) {
        // The first backends are on this node. The last client is no backend.
        for client in (1..=local).chain([99]).map(ip) {
            let mut balancer = balancer(count, None);
            let (round_robin, _) =
                balancer.round_robin(Protocol::Tcp, now, |at| at <= ip(local), &HashMap::new());
            let translated = round_robin
                .backends
                .iter()
                .map(|backend| Some(IpAddr::V4(*backend.ip())));
            let proxy_slots = if local == 0 {
                count.into()
            } else {
                round_robin.others
            };
            let slots = Vec::from_iter(translated.chain((0..proxy_slots).map(|_| None)));
            let mut given: HashMap<IpAddr, u32> = HashMap::new();
            for slot in (0..ROUNDS).flat_map(|_| &slots) {
                let chosen = slot.filter(|backend| *backend != client).unwrap_or_else(|| {
                    let asking = Requester { client, inside: true };
                    let load = balancer.pick(asking, &[], now, &mut random).unwrap();
                    load.finished();
                    load.address.ip()
                });
                *given.entry(chosen).or_default() += 1;
            }
            let is_even = given.values().all(|one| one.abs_diff(ROUNDS) * 8 <= ROUNDS);
            assert!(
                given.len() == usize::from(count) && is_even,
                "{client}, {local} local: {given:?}"
            );
        }
    }
}

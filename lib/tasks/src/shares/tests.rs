use std::{cell::RefCell, collections::VecDeque, pin::pin};

use futures::FutureExt as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::shares::{Backlog, FairQueue, Limiter, Limits};

fn limits(random: &mut StdRng) -> Limits {
    let total = random.random_range(2..12);
    Limits {
        total,
        per_tenant: random.random_range(1..=total),
    }
}

#[test]
fn whatever_other_tenants_hold_or_queue_a_newcomer_gets_a_slot_at_once() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let limits = limits(&mut random);
        let limiter = Limiter::new(limits);
        let others = Vec::from_iter((0..random.random_range(1..limits.total)).map(|n| format!("red-{n}")));
        let mut waiting = Vec::new();
        let mut held = Vec::new();
        for _ in 0..300 {
            match random.random_range(0..6) {
                0 if !held.is_empty() => drop(held.swap_remove(random.random_range(0..held.len()))),
                1 if !waiting.is_empty() => drop(waiting.swap_remove(random.random_range(0..waiting.len()))),
                _ => {
                    let tenant = &others[random.random_range(0..others.len())];
                    waiting.push(Box::pin(
                        limiter.acquire(tenant).map(move |permit| (tenant, permit)),
                    ));
                }
            }
            waiting.retain_mut(|wait| wait.now_or_never().map(|granted| held.push(granted)).is_none());
            assert!(held.len() < 2 * limits.total, "seed {seed}");
            for tenant in &others {
                let own = held.iter().filter(|(holder, _)| *holder == tenant).count();
                assert!(own <= limits.per_tenant, "seed {seed}");
            }
            assert!(limiter.try_acquire("blue").is_some(), "seed {seed}");
        }
        drop((held, waiting));
        assert!(limiter.0.lock().is_empty(), "seed {seed}");
    }
}

#[test]
fn under_a_lock_an_item_waits_for_at_most_one_of_each_other_tenant() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut queue = FairQueue::new(Limits::new(1));
        let others = random.random_range(1..8);
        let mut overtaken = None;
        let mut served = 0;
        for _ in 0..300 {
            for _ in 0..random.random_range(0..4) {
                queue.push(&format!("red-{}", random.random_range(0..others)), ());
            }
            if overtaken.is_none() && random.random_bool(0.3) {
                queue.push("blue", ());
                overtaken = Some(0);
            }
            let Some((tenant, ())) = queue.start() else {
                continue;
            };
            assert!(queue.start().is_none(), "seed {seed}");
            served += usize::from(&*tenant == "blue");
            overtaken = if &*tenant == "blue" {
                None
            } else {
                overtaken.map(|count| count + 1)
            };
            assert!(overtaken <= Some(others), "seed {seed}");
            queue.finish(&tenant);
        }
        assert!(served > 0, "seed {seed}");
    }
}

#[test]
fn a_lone_tenant_has_all_its_slots_and_is_served_in_order() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let limits = limits(&mut random);
        let mut queue = FairQueue::new(limits);
        let mut expected = VecDeque::new();
        let mut running = 0;
        for item in 0..300 {
            if running > 0 && random.random_bool(0.45) {
                queue.finish("red");
                running -= 1;
            } else {
                queue.push("red", item);
                expected.push_back(item);
            }
            while let Some((_, item)) = queue.start() {
                assert_eq!(Some(item), expected.pop_front(), "seed {seed}");
                running += 1;
            }
            assert!(expected.is_empty() || running == limits.per_tenant, "seed {seed}");
        }
    }
}

#[test]
fn slots_that_a_flood_frees_go_to_the_tenant_with_the_fewest() {
    let mut queue = FairQueue::new(Limits::new(6));
    let mut start_all = |tenant: &str, count: usize, finished: usize| {
        for _ in 0..count {
            queue.push(tenant, ());
        }
        for _ in 0..finished {
            queue.finish("red");
        }
        let started = std::iter::from_fn(|| queue.start());
        Vec::from_iter(started.map(|(tenant, ())| tenant.to_string()))
    };
    assert_eq!(start_all("red", 100, 0), ["red"; 6]);
    assert_eq!(start_all("blue", 100, 0), ["blue"]);
    assert_eq!(start_all("blue", 0, 3), ["blue"; 2]);
}

#[test]
fn a_flood_whose_work_hangs_costs_another_tenant_no_item_of_the_backlog() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let capacity = random.random_range(10..40);
        let backlog = Backlog::new(capacity, limits(&mut random));
        let done = RefCell::new(Vec::new());
        let mut expected = Vec::new();
        let work = async |item: Option<u32>| match item {
            Some(item) => done.borrow_mut().push(item),
            None => std::future::pending().await,
        };
        let mut run = pin!(backlog.run(&work));
        for round in 0..20 {
            let mut items = vec![None; random.random_range(0..100)];
            for number in 0..random.random_range(0..5) {
                items.insert(random.random_range(0..=items.len()), Some(round * 10 + number));
            }
            for item in items {
                expected.extend(item);
                let lost = backlog.push(if item.is_some() { "blue" } else { "red" }, item);
                assert_eq!(lost.flatten(), None, "seed {seed}");
            }
            assert!(run.as_mut().now_or_never().is_none());
            assert_eq!(*done.borrow(), expected, "seed {seed}");
        }
        let kept = (0..).take_while(|_| backlog.push("green", None).is_none());
        assert!(kept.count() <= capacity, "seed {seed}");
    }
}

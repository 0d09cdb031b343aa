//! Connections that are timed around the scale-down, during rollouts, leader changes and agent restarts.
//!
//! `SKIFF_SLEEP_RACES` sets the number of races, and `SKIFF_SLEEP_SEED` repeats the choices of a run. A
//! connection counts as a race only if its Service has withdrawn its endpoints since the previous one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::{
    ResourceExt as _,
    runtime::{
        WatchStreamExt as _,
        watcher::{self, Event, watcher},
    },
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{User, deadline, eventually};
use tokio::sync::watch;

use super::{
    app::{App, SLEEP_AFTER, reason},
    site::{Route, Site},
    together,
};

skiff_tests::cases! {
    ordinary: no_connection_is_lost;
}

const IDLE: Duration = Duration::from_millis(100);
/// The fewest Services in a run. A longer run has more, up to `MAX_SERVICES`.
const MIN_SERVICES: u64 = 4;
const MAX_SERVICES: u64 = 16;
const MAX_RACES_PER_FAULT: u64 = 250;
const SLOW: Duration = Duration::from_secs(8);
const WATCH_RETRY: Duration = Duration::from_millis(50);

const DRAINING: &str = "Draining";
const STOPPING: &str = "Asleep, pod stopping";

/// An app as watches show it, a moment late.
#[derive(Clone, Debug, Default)]
struct Observed {
    state: String,
    /// The last states with their times, to explain a loss.
    history: Vec<String>,
    drains: u64,
    pods: BTreeSet<String>,
}

impl Observed {
    fn follow(app: &App<'_>) -> Result<watch::Receiver<Self>> {
        let (sender, receiver) = watch::channel(Self::default());
        let client = app.ns.cluster().client_that_asks_once()?;
        let name = app.ns.name();
        let mut services = watcher(
            kube::Api::<Service>::namespaced(client.clone(), name),
            watcher::Config::default(),
        )
        .applied_objects()
        .boxed();
        let mut pods = watcher(
            kube::Api::<Pod>::namespaced(client, name),
            watcher::Config::default(),
        )
        .boxed();
        app.ns.cluster().runtime().spawn(async move {
            loop {
                let outcome = tokio::select! {
                    Some(service) = services.next() => service.map(|service| sender.send_modify(|seen| seen.note_state(reason(&service)))),
                    Some(event) = pods.next() => event.map(|event| sender.send_modify(|seen| seen.note_pod(event))),
                };
                if outcome.is_err() {
                    tokio::time::sleep(WATCH_RETRY).await;
                }
            }
        });
        Ok(receiver)
    }

    fn note_state(&mut self, state: &str) {
        self.drains += u64::from(state == DRAINING && self.state != DRAINING);
        self.history.drain(..self.history.len().saturating_sub(7));
        self.history.push(format!(
            "{} {state}",
            jiff::Timestamp::now().strftime("%M:%S%.3f")
        ));
        state.clone_into(&mut self.state);
    }

    fn note_pod(&mut self, event: Event<Pod>) {
        match event {
            Event::Init => self.pods.clear(),
            Event::Apply(pod) | Event::InitApply(pod) => self.pods.extend(pod.metadata.name),
            Event::Delete(pod) => self.pods.retain(|name| *name != pod.name_any()),
            Event::InitDone => {}
        }
    }

    fn phase(&self) -> &str {
        if self.state == "Asleep" && !self.pods.is_empty() {
            STOPPING
        } else {
            &self.state
        }
    }
}

#[derive(Default)]
struct Run {
    races: AtomicU64,
    is_over: AtomicBool,
    /// Counts of faults, and of connections by their phase and outcome.
    tally: Mutex<BTreeMap<String, u64>>,
    lost: AtomicU64,
}

impl Run {
    fn count(&self, what: impl Into<String>) {
        *self
            .tally
            .lock()
            .expect("no panic")
            .entry(what.into())
            .or_default() += 1;
    }

    /// Makes one connection after another, each near a step of going to sleep.
    fn race(&self, app: &App<'_>, routes: &[Route<'_>], rolls_out: bool, mut random: StdRng) -> Result<()> {
        let mut observed = Observed::follow(app)?;
        let mut last_pod = String::new();
        while !self.is_over.load(Relaxed) {
            let drains = observed.borrow().drains;
            // Each case has a state to wait for, and the range of the delay after it.
            let (state, least, spread) = match random.random_range(0..8) {
                0 | 1 => (None, IDLE.mul_f64(0.95), 20),
                2..5 => (Some(DRAINING), Duration::ZERO, 10),
                5 | 6 => (Some("Asleep"), Duration::ZERO, 20),
                _ => (Some("Asleep"), Duration::ZERO, 300),
            };
            let reached = observed
                .wait_for(|seen| state.is_none_or(|state| seen.state == state || seen.state == "Asleep"));
            let reached = app
                .ns
                .cluster()
                .block_on(async { tokio::time::timeout(deadline(), reached).await.is_ok() });
            ensure!(
                reached,
                "{} does not sleep: {}",
                app.ns.name(),
                app.ns.kubectl("get service web -o jsonpath={.status}")
            );
            thread::sleep(least + Duration::from_millis(spread).mul_f64(random.random::<f64>().powi(2)));
            if rolls_out && random.random_bool(0.3) {
                let template =
                    json!({"metadata": {"annotations": {"version": random.random::<u32>().to_string()}}});
                eventually("a rollout", || app.patch_template(template.clone()))?;
                self.count("rollouts");
            }
            let route = &routes[random.random_range(0..routes.len())];
            let phase = observed.borrow().phase().to_owned();
            let at = jiff::Timestamp::now();
            let outcome = route.get();
            let took = jiff::Timestamp::now().duration_since(at).unsigned_abs();
            let seen = observed.borrow().clone();
            let report = format!(
                "at {at:.3} for {took:.1?}, {} by {}, {phase}, after {:?}",
                app.ns.name(),
                route.name,
                seen.history
            );
            let pod = match outcome {
                Ok(pod) => pod,
                Err(error) => {
                    println!("lost {report}: {error:#}");
                    self.lost.fetch_add(1, Relaxed);
                    continue;
                }
            };
            if took > SLOW {
                println!("slow {report}");
            }
            if seen.drains == drains {
                self.count("too early to race");
            } else {
                self.races.fetch_add(1, Relaxed);
                let age = if pod == last_pod { "the old" } else { "a new" };
                self.count(format!("{phase}: served by {age} pod"));
            }
            last_pod = pod;
        }
        Ok(())
    }

    /// Causes each fault in turn, until there have been enough races.
    fn disturb(&self, site: &Site, races: u64, mut random: StdRng) -> Result<()> {
        let mut faults = [
            Fault::KillLeader,
            Fault::StopLeader,
            Fault::RestartAgent(0),
            Fault::RestartAgent(1),
        ];
        faults.shuffle(&mut random);
        let step = races.div_ceil(5).min(MAX_RACES_PER_FAULT);
        for (round, fault) in (1..).zip(faults.iter().cycle()) {
            let goal = races
                .min(round * step)
                .max(self.races.load(Relaxed) + MIN_SERVICES);
            while self.races.load(Relaxed) < goal && !self.is_over.load(Relaxed) {
                ensure!(self.lost.load(Relaxed) < 100, "too many losses");
                thread::sleep(WATCH_RETRY);
            }
            if round * step >= races || self.is_over.load(Relaxed) {
                break;
            }
            println!("{}: {fault:?} after {goal} races", jiff::Timestamp::now());
            fault.cause(site)?;
            self.count(format!("faults: {fault:?}"));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    StopLeader,
    RestartAgent(usize),
}

impl Fault {
    fn cause(self, site: &Site) -> Result<()> {
        let signal = match self {
            Self::KillLeader => Signal::KILL,
            Self::StopLeader => Signal::TERM,
            Self::RestartAgent(node) => return site.nodes[node].restart_agents(),
        };
        let leader = eventually("a leader", || {
            let members: Vec<Value> =
                serde_json::from_str(&site.servers[0].skiff("server list -o json").succeeds()?)?;
            let address = members
                .iter()
                .find(|member| member["leader"] == true)
                .and_then(|member| member["address"].as_str());
            site.servers
                .iter()
                .find(|server| server.url().strip_prefix("https://") == address)
                .context("none")
        })?;
        leader.end("server", signal)?;
        leader.serve("")
    }
}

fn rolls_out(number: u64) -> bool {
    number % 4 == 3
}

/// Starts an app on one of the nodes. Half of the apps have no probe.
fn start_app(site: &Site, number: u64) -> Result<App<'_>> {
    let mut app = App::new(site)?.with(SLEEP_AFTER, &format!("{IDLE:?}"));
    app.pod()["nodeSelector"] =
        json!({"kubernetes.io/hostname": site.nodes[usize::from(number.is_multiple_of(3))].name()});
    if number % 8 < 2 || number % 8 > 5 {
        app.pod()["containers"][0]["readinessProbe"] = Value::Null;
    }
    if rolls_out(number) {
        // A rollout does not wait for open connections, so this server goes on for its grace period.
        app.pod()["containers"][0]["command"] = Value::Null;
    }
    app.start()
}

fn no_connection_is_lost(user: User) -> Result<()> {
    let setting = |name, default: u64| {
        std::env::var(name)
            .map_or(Ok(default), |text| text.parse())
            .context(name)
    };
    let races = setting("SKIFF_SLEEP_RACES", 40)?;
    let seed = setting("SKIFF_SLEEP_SEED", rand::random::<u32>().into())?;
    println!("SKIFF_SLEEP_SEED={seed}");
    let site = &Site::start(user, 3)?;
    let apps = Mutex::new(Vec::new());
    together(0..(races / 50).clamp(MIN_SERVICES, MAX_SERVICES), |number| {
        let app = start_app(site, number)?;
        let routes = app.routes()?;
        routes.iter().try_for_each(Route::wait)?;
        println!("{} is app {number}", app.ns.name());
        apps.lock().expect("no panic").push((number, app, routes));
        Ok(())
    })?;
    let apps = apps.into_inner().expect("no panic");
    let run = Run::default();
    let begun = Instant::now();
    let random = |number: u64| StdRng::seed_from_u64(seed << 8 | number);
    let outcome = together(apps.iter().map(Some).chain([None]), |app| {
        let outcome = match app {
            Some((number, app, routes)) => run.race(app, routes, rolls_out(*number), random(*number)),
            None => run.disturb(site, races, random(MAX_SERVICES)),
        };
        run.is_over.store(true, Relaxed);
        outcome
    });
    let tally = run.tally.into_inner()?;
    let lost = run.lost.into_inner();
    println!(
        "{:?} races in {:.0?}, {} lost; by the phase at arrival:",
        run.races,
        begun.elapsed(),
        lost
    );
    tally
        .iter()
        .for_each(|(what, count)| println!("{count:7} {what}"));
    outcome.inspect_err(|_| site.print_logs())?;
    ensure!(lost == 0, "{lost} connections were lost");
    for phase in [DRAINING, STOPPING] {
        ensure!(
            tally.keys().any(|what| what.starts_with(phase)),
            "no connection arrived in the phase {phase}"
        );
    }
    Ok(())
}

//! Every command that writes can be killed, or meet a full disk, at any of its file operations. Afterwards a
//! retry gives the right result and piles nothing up, and a purge leaves nothing.
//!
//! `table.yaml` has the commands. By default a seeded sample runs.
//!
//! | variable | effect |
//! | --- | --- |
//! | `SKIFF_FAULTS` | `all`, or the number of sampled operations of every row |
//! | `SKIFF_FAULTS_ROWS` | the names of the rows to run, separated by commas |
//! | `SKIFF_FAULTS_AT` | the number of the only operation to fail |
//! | `SKIFF_FAULTS_SEED` | the seed of the sample |

mod bench;
mod table;

use std::{
    env,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Mutex,
    thread,
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use skiff_tests::{Fault, Lan, Operation, User};

use self::{
    bench::{Bench, Recovery, Trial},
    table::{Row, Table},
};
use crate::has;

skiff_tests::cases! {
    ordinary: every_command_can_be_interrupted_and_then_repeated_or_purged, planted_flaws_are_caught;
}

const HOSTS: usize = 2;
/// How many of the slow rows the default sample has.
const SLOW_ROWS: usize = 1;

/// The operations of a row that are failed.
#[derive(Clone, Copy, PartialEq)]
enum Points {
    All,
    At(usize),
    Sample(usize),
}

fn every_command_can_be_interrupted_and_then_repeated_or_purged(user: User) -> Result<()> {
    let table = Table::read()?;
    let seed = env::var("SKIFF_FAULTS_SEED").unwrap_or_default();
    let points = match (env::var("SKIFF_FAULTS_AT"), env::var("SKIFF_FAULTS")) {
        (Ok(number), _) => Some(Points::At(number.parse().context("SKIFF_FAULTS_AT")?)),
        (_, Ok(count)) if count == "all" => Some(Points::All),
        (_, Ok(count)) => Some(Points::Sample(count.parse().context("SKIFF_FAULTS")?)),
        _ => None,
    };
    let mut rows = Vec::from_iter(&table.rows);
    // The slow rows go first, so that the hosts end at about the same time.
    rows.sort_by_key(|(name, row)| (!row.slow, draw(&seed, name, 0)));
    if let Ok(names) = env::var("SKIFF_FAULTS_ROWS") {
        let find = |name| {
            table
                .rows
                .get_key_value(name)
                .with_context(|| format!("there is no row {name}"))
        };
        rows = names.split(',').map(find).collect::<Result<_>>()?;
    } else if points.is_none() {
        let slow = rows.iter().filter(|(_, row)| row.slow).count();
        rows.drain(SLOW_ROWS.min(slow)..slow);
    }
    let points = points.unwrap_or(Points::Sample(1));

    let lan = Lan::new()?;
    let hosts = HOSTS.min(rows.len());
    let queue = Mutex::new(rows.into_iter());
    let next = || queue.lock().expect("taking a row cannot panic").next();
    let work = || -> Result<Vec<String>> {
        let bench = Bench::new(&lan, user, &table)?;
        let mut failures = Vec::new();
        while let Some((name, row)) = next() {
            let found = search(&bench, name, row, points, &seed);
            // The whole search takes hours, so its log shows each row's failures at once.
            if points == Points::All {
                found.iter().for_each(|failure| println!("{failure}"));
            }
            failures.extend(found);
        }
        Ok(failures)
    };
    lan.registry()?;
    let results: Vec<_> = thread::scope(|scope| {
        let workers = Vec::from_iter((0..hosts).map(|_| scope.spawn(work)));
        workers.into_iter().map(|worker| worker.join()).collect()
    });
    let mut failures = Vec::new();
    for result in results {
        failures.extend(result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Runs the trials of a row, and returns the reports of those that fail.
fn search(bench: &Bench<'_>, name: &str, row: &Row, points: Points, seed: &str) -> Vec<String> {
    let begun = Instant::now();
    let reference = match bench.reference(row) {
        Ok(reference) => reference,
        Err(error) => {
            return vec![format!(
                "--- row {name}: `{}` without a fault: {error:#}",
                row.run
            )];
        }
    };
    let trials = choose(&reference.operations, points, |round| draw(seed, name, round));
    let mut failures = Vec::new();
    for trial in &trials {
        if let Err(error) = bench.trial(row, &reference, *trial) {
            let Trial {
                number,
                fault,
                recovery,
            } = trial;
            failures.push(format!(
                "--- SKIFF_FAULTS_ROWS={name} SKIFF_FAULTS_AT={number}: `{}`, {fault:?} and {recovery:?}, {error:#}",
                row.run
            ));
        }
    }
    println!(
        "row {name}: {} operations, {} trials, {} failed, {:.1?}",
        reference.operations.len(),
        trials.len(),
        failures.len(),
        begun.elapsed()
    );
    failures
}

/// Returns the trials of a row with these operations. A sampled operation gets one of its faults.
fn choose(operations: &[Operation], points: Points, random: impl Fn(usize) -> u64) -> Vec<Trial> {
    let mut faults = Vec::new();
    for (operation, number) in operations.iter().zip(1..) {
        faults.push((number, Fault::Kill));
        if operation.needs_space() {
            faults.push((number, Fault::NoSpace));
        }
    }
    match points {
        Points::All => {}
        Points::At(only) => faults = vec![(only, Fault::Kill), (only, Fault::NoSpace)],
        Points::Sample(count) => {
            faults.sort_by_key(|(number, fault)| random(2 * number + usize::from(*fault == Fault::Kill)));
            faults.truncate(count);
        }
    }
    let trials = |(number, fault)| {
        [Recovery::Retry, Recovery::Purge].map(|recovery| Trial {
            number,
            fault,
            recovery,
        })
    };
    faults.into_iter().flat_map(trials).collect()
}

/// Returns a number that depends only on its arguments, so that a new row leaves the others' samples alone.
fn draw(seed: &str, row: &str, round: usize) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, row, round).hash(&mut hasher);
    hasher.finish()
}

fn planted_flaws_are_caught(user: User) -> Result<()> {
    let table = Table {
        fixtures: "mkdir $FIXTURES/bin; ln -s $SKIFF $FIXTURES/bin/skiff".into(),
        ..Table::read()?
    };
    let lan = Lan::new()?;
    let bench = Bench::new(&lan, user, &table)?;
    let failures = |script: &str| {
        let row = Row {
            run: format!("sh -ec '{script}'"),
            check: "grep -qx whole result".into(),
            ..Row::default()
        };
        search(&bench, "planted", &row, Points::All, "").join("\n")
    };
    let sound = failures("echo whole >part; mv part result; touch part");
    ensure!(sound.is_empty(), "{sound}");
    has(
        &failures("test -e result || echo whole >result"),
        &[
            "SKIFF_FAULTS_AT=2",
            "Kill and Retry, at write /tmp/",
            "the result is wrong",
        ],
    )?;
    has(
        &failures("echo whole >result || true"),
        &["NoSpace and Retry", "the result is wrong"],
    )?;
    has(
        &failures("mkdir lock; echo whole >result; rmdir lock"),
        &["at rmdir", "the retry fails"],
    )?;
    has(
        &failures("echo whole >part.$$; mv part.$$ result"),
        &["files pile up", "the purge leaves"],
    )
}

//! Judges one growth by the costs of a driver at several sizes.

use crate::{Meter, Objects, Report, Scenario, lists::List, meter::Key, objects::Refusal};

/// The size at which a pair is tested for any effect of one list on the other's cost.
const SCREENING_SIZE: usize = 5;
/// The larger of the two sizes that are compared. A pod can have that many containers and volumes.
const LARGE_SIZE: usize = 250;
/// Ten times the size may cost this many times as much. Sorting, and a buffer that has just doubled, stay
/// below it, and a product approaches 100.
const MAX_RATIO: i64 = 25;
/// The generated names, ports and addresses are distinct up to this size.
const MAX_SIZE: usize = 50_000;

enum Outcome {
    Proportional,
    Unread,
    Limited(String),
    Costly(String),
}

pub(crate) struct Search<'a> {
    scenario: &'a Scenario,
    driver: &'a mut dyn FnMut(&Objects, &mut Meter),
    pub(crate) report: Report,
}

impl<'a> Search<'a> {
    pub(crate) fn new(scenario: &'a Scenario, driver: &'a mut dyn FnMut(&Objects, &mut Meter)) -> Self {
        // The first run pays for whatever is initialized lazily.
        match scenario.build(&[]) {
            Ok(objects) => driver(&objects, &mut Meter::default()),
            Err(refusal) => panic!("the scenario is refused before any growth: {refusal:?}"),
        }
        Self {
            scenario,
            driver,
            report: Report::default(),
        }
    }

    /// Adds the outcome for one list or a pair to the report.
    pub(crate) fn judge(&mut self, lists: &[&List]) {
        if let [first, second] = lists
            && first.excludes(second)
        {
            self.report.exclusive += 1;
            return;
        }
        let names: Vec<_> = lists.iter().map(|list| list.name.as_str()).collect();
        let names = names.join(",");
        match self.outcome(lists) {
            Ok(Outcome::Proportional) => self.report.proportional += 1,
            Ok(Outcome::Unread) => self.report.unread += 1,
            Ok(Outcome::Limited(limit)) => self.report.limited.push(format!("{names}: {limit}")),
            Ok(Outcome::Costly(cost)) => self.report.costly.push(format!("{names}: {cost}")),
            Err(Refusal::Invalid(why) | Refusal::Limit(why)) => {
                self.report.invalid.push(format!("{names}: {why}"));
            }
        }
    }

    fn run(&mut self, lists: &[&List], sizes: &[usize]) -> Result<Meter, Refusal> {
        if sizes.iter().any(|size| *size > MAX_SIZE) {
            return Err(Refusal::Limit(format!("{MAX_SIZE} items")));
        }
        let sizes: Vec<_> = lists.iter().copied().zip(sizes.iter().copied()).collect();
        let objects = self.scenario.build(&sizes)?;
        self.drive(&objects)
    }

    fn drive(&mut self, objects: &Objects) -> Result<Meter, Refusal> {
        let mut meter = Meter::default();
        (self.driver)(objects, &mut meter);
        match meter.refusal {
            Some(message) => Err(Refusal::Invalid(message)),
            None => Ok(meter),
        }
    }

    /// Like `run`, but returns `None` if the sizes exceed a limit of admission.
    fn run_within_limits(&mut self, lists: &[&List], sizes: &[usize]) -> Result<Option<Meter>, Refusal> {
        match self.run(lists, sizes) {
            Ok(meter) => Ok(Some(meter)),
            Err(Refusal::Limit(_)) => Ok(None),
            Err(invalid) => Err(invalid),
        }
    }

    fn outcome(&mut self, lists: &[&List]) -> Result<Outcome, Refusal> {
        let base = self.run(lists, &vec![1; lists.len()])?;
        if lists.len() == 2 && self.are_independent(lists, &base)? {
            return Ok(Outcome::Proportional);
        }
        let (sizes, objects) = self.scenario.build_near(lists, LARGE_SIZE)?;
        let large = self.drive(&objects)?;
        if large.keys().all(|key| large.get(key) == base.get(key)) {
            return Ok(Outcome::Unread);
        }
        // Size 1 is the base, which has no growth to compare with.
        let tenth = |size: &usize| size.div_ceil(10).max(2).min(*size);
        let tenths: Vec<_> = sizes.iter().map(tenth).collect();
        let small = self.run(lists, &tenths)?;
        let growth = |meter: &Meter, key| meter.get(key) - base.get(key);
        let product = (sizes[0] * sizes[sizes.len() - 1]) as i64;
        let mut suspects: Vec<Key> = large.keys().collect();
        suspects.retain(|&key| growth(&large, key) >= key.1.unit() * product / 8);
        // A limit of the driver may have cut the larger run short.
        suspects
            .retain(|&key| large.limit.is_some() || growth(&large, key) > MAX_RATIO * growth(&small, key));
        if let [first, second] = sizes[..]
            && !suspects.is_empty()
        {
            // A cost that one list causes alone is reported for that list.
            let alone = [self.run(lists, &[first, 1])?, self.run(lists, &[1, second])?];
            let sum = |key| growth(&alone[0], key) + growth(&alone[1], key);
            suspects.retain(|&key| growth(&large, key) - sum(key) >= key.1.unit() * product / 8);
        }
        if suspects.is_empty() {
            return Ok(Outcome::Proportional);
        }
        self.grow_to_limits(lists, &sizes, &large, &suspects)
    }

    /// Whether the costs of two short lists add up. This spares most pairs the runs with long lists.
    fn are_independent(&mut self, lists: &[&List], base: &Meter) -> Result<bool, Refusal> {
        let Some(both) = self.run_within_limits(lists, &[SCREENING_SIZE; 2])? else {
            return Ok(false);
        };
        let first = self.run(lists, &[SCREENING_SIZE, 1])?;
        let second = self.run(lists, &[1, SCREENING_SIZE])?;
        let product = (SCREENING_SIZE as i64 - 1).pow(2);
        Ok(both.keys().all(|key| {
            let excess = both.get(key) - first.get(key) - second.get(key) + base.get(key);
            excess.abs() < product / 2
        }))
    }

    /// Triples the sizes, together and then each alone, until a limit refuses them or a cost exceeds its
    /// budget.
    fn grow_to_limits(
        &mut self,
        lists: &[&List],
        start: &[usize],
        at_start: &Meter,
        suspects: &[Key],
    ) -> Result<Outcome, Refusal> {
        let directions: &[&[usize]] = match lists.len() {
            1 => &[&[3]],
            _ => &[&[3, 3], &[3, 1], &[1, 3]],
        };
        let mut sizes = start.to_vec();
        let mut limit = at_start.limit.clone();
        for factors in directions {
            loop {
                let next: Vec<_> = sizes.iter().zip(*factors).map(|(a, b)| a * b).collect();
                let meter = match self.run(lists, &next) {
                    Ok(meter) => meter,
                    Err(Refusal::Limit(refusal)) => {
                        limit.get_or_insert(refusal);
                        break;
                    }
                    Err(invalid) => return Err(invalid),
                };
                let scale = next.iter().zip(start).map(|(a, b)| a / b).max().unwrap_or(1) as i64;
                let excess = |key| meter.get(key) - 2 * scale * at_start.get(key).min(linear_cap(key, start));
                if let Some(&key) = suspects.iter().find(|&&key| excess(key) > key.1.budget()) {
                    let (stage, counter) = key;
                    return Ok(Outcome::Costly(format!(
                        "stage {stage:?} takes {} {counter} at size {start:?}, and {} at {next:?}",
                        at_start.get(key),
                        meter.get(key)
                    )));
                }
                if let Some(refusal) = meter.limit {
                    limit.get_or_insert(refusal);
                    break;
                }
                sizes = next;
            }
        }
        Ok(Outcome::Limited(format!(
            "stage {:?} is within the budget at size {sizes:?}; {}",
            suspects[0].0,
            limit.unwrap_or_default()
        )))
    }
}

/// Returns the most of a cost at these sizes that can be proportional to them. Without this bound, a large
/// product would excuse itself, and exhaust the memory before it exceeded the budget.
fn linear_cap((_, counter): Key, sizes: &[usize]) -> i64 {
    2048 * counter.unit() * sizes.iter().sum::<usize>() as i64
}

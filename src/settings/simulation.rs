//! Checks the rule over seeded histories of one machine: no setting ends without the user's word, and a start
//! that ends one says so.
//!
//! A history is a sequence of starts by every starter, failed starts, stops, crashes, edits of the
//! configuration file, backups and restores. Each step runs the product's own parser, merge and record on
//! real files. The model knows only what the user has said, and judges a start by the typed configuration
//! that its processes get.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{slot::Assignment, tests::Machine, *};
use crate::paths::names;

const SEEDS: u64 = 150;
const STEPS: usize = 16;

/// A subject on which the user can decide.
struct Topic {
    /// The key by which a notice names the topic.
    key: &'static str,
    part: Part,
    /// The values to choose, and then the ways to withdraw them, as keys with values. `@` stands for a file
    /// that exists.
    choices: &'static [&'static [(&'static str, &'static str)]],
    withdrawals: &'static [&'static [(&'static str, &'static str)]],
    /// Describes the configuration that the processes get.
    observe: fn(&Settings) -> String,
}

const TOPICS: [Topic; 9] = [
    Topic {
        key: "local-only",
        part: Part::Node,
        choices: &[&[("local-only", "true")], &[("local-only", "false")]],
        withdrawals: &[&[("local-only", "[]")]],
        observe: |settings| settings.node.local_only.to_string(),
    },
    Topic {
        key: "kubelet-address",
        part: Part::Node,
        choices: &[
            &[("kubelet-address", "127.0.0.1")],
            &[("kubelet-address", "127.0.0.2")],
        ],
        withdrawals: &[&[("kubelet-address", "[]")]],
        observe: |settings| format!("{:?}", settings.node.kubelet.config().address),
    },
    Topic {
        key: "max-pods",
        part: Part::Node,
        choices: &[&[("max-pods", "7")], &[("max-pods", "500")]],
        withdrawals: &[&[("max-pods", "[]")]],
        observe: |settings| settings.node.max_pods.to_string(),
    },
    Topic {
        key: "private-registry",
        part: Part::Node,
        choices: &[&[("private-registry", "@")]],
        withdrawals: &[&[("private-registry", "[]")]],
        observe: |settings| format!("{:?}", settings.node.private_registry),
    },
    Topic {
        key: "disable",
        part: Part::Server,
        choices: &[&[("disable", "ingress")], &[("disable", "gateway,hpa")]],
        withdrawals: &[&[("disable", "[]")]],
        observe: |settings| format!("{:?}", settings.server.disable),
    },
    Topic {
        key: "authentication-config",
        part: Part::Server,
        choices: &[&[("authentication-config", "@")]],
        withdrawals: &[&[
            ("oidc-issuer-url", "https://id.test"),
            ("oidc-client-id", "skiff"),
        ]],
        observe: |settings| {
            matches!(
                settings.server.oidc.config(),
                Some(skiff_control::oidc::Config::File(_))
            )
            .to_string()
        },
    },
    Topic {
        key: "audit-log-path",
        part: Part::Server,
        choices: &[
            &[("audit-policy-file", "@"), ("audit-log-path", "/one.log")],
            &[("audit-policy-file", "@"), ("audit-log-path", "/two.log")],
        ],
        withdrawals: &[&[("audit-policy-file", "[]"), ("audit-log-path", "[]")]],
        observe: |settings| format!("{:?}", settings.server.audit().map(|audit| audit.path)),
    },
    Topic {
        key: "backup-recipient",
        part: Part::Server,
        choices: &[
            &[("backup-recipient", "age1one")],
            &[("backup-recipient", "age1two")],
        ],
        withdrawals: &[&[("backup-recipient", "[]")]],
        observe: |settings| format!("{:?}", settings.server.backups.backup_recipient),
    },
    Topic {
        key: "acme-domain",
        part: Part::Server,
        choices: &[&[
            ("acme-directory", "https://ca.test"),
            ("acme-domain", "shop.test"),
        ]],
        withdrawals: &[&[("acme-directory", "https://ca.test"), ("acme-domain", "[]")]],
        observe: |settings| {
            format!(
                "{:?}",
                settings
                    .server
                    .acme
                    .config()
                    .map(|acme| acme.domains)
                    .unwrap_or_default()
            )
        },
    },
];

/// One decision of the user on a topic.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Word {
    pairs: &'static [(&'static str, &'static str)],
    is_choice: bool,
}

impl Word {
    fn pick(topic: &Topic, rng: &mut StdRng) -> Self {
        let is_choice = rng.random_bool(0.7);
        let ways = if is_choice {
            topic.choices
        } else {
            topic.withdrawals
        };
        Self {
            pairs: ways.choose(rng).unwrap(),
            is_choice,
        }
    }

    /// Returns the flags; `None` if only the configuration file can say this.
    fn flags(self) -> Option<String> {
        let flag = |(key, value): &(&str, &str)| match *value {
            "[]" => None,
            "false" => Some("--lan ".to_owned()),
            "true" => Some(format!("--{key} ")),
            _ => Some(format!("--{key}={} ", value.replace('@', "/dev/null"))),
        };
        self.pairs.iter().map(flag).collect()
    }

    fn lines(self) -> String {
        let lines = self
            .pairs
            .iter()
            .map(|(key, value)| format!("{key}: {}\n", value.replace('@', "/dev/null")));
        lines.collect::<Vec<_>>().concat()
    }

    /// Returns what the processes get if the user says nothing but this.
    fn effect(self, topic: &Topic) -> String {
        let flags = self.flags().unwrap();
        (topic.observe)(&Settings::from_arguments(flags.split_whitespace()).unwrap())
    }
}

/// A fault of the product, with which a test shows that the simulation notices it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sabotage {
    None,
    ServicesDoNotRecord,
    RestoreIgnoresSettings,
    StartsSayNothing,
}

/// The settings that the user has asked for and not withdrawn: for each topic's index, the configuration
/// that must be observed.
type Promises = BTreeMap<usize, String>;

struct World {
    rng: StdRng,
    name: Option<&'static str>,
    machine: Machine,
    file: BTreeMap<usize, Word>,
    /// The topics for which the file has a value that a flag has overridden, and that is therefore no new
    /// word.
    overridden: BTreeMap<usize, Word>,
    promises: Promises,
    backup: Option<(String, Promises)>,
    sabotage: Sabotage,
    history: Vec<String>,
    /// How often a start kept a setting that only the record had.
    kept: usize,
}

impl World {
    fn new(seed: u64, sabotage: Sabotage) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let name = rng.random_bool(0.3).then_some("shop");
        Self {
            rng,
            name,
            machine: Machine::new(name),
            file: BTreeMap::new(),
            overridden: BTreeMap::new(),
            promises: Promises::new(),
            backup: None,
            sabotage,
            history: Vec::new(),
            kept: 0,
        }
    }

    fn step(&mut self) -> Result<(), String> {
        match self.rng.random_range(0..11) {
            0 | 1 => self.edit_file(),
            2 => self.back_up(),
            3 => self.restore(),
            4 => self.stop(),
            _ => return self.start(),
        }
        Ok(())
    }

    fn edit_file(&mut self) {
        let index = self.rng.random_range(0..TOPICS.len());
        if self.rng.random_bool(0.3) {
            // A lost file, or a start without `--config`, is not the user's word.
            self.file.clear();
        } else {
            self.file.insert(index, Word::pick(&TOPICS[index], &mut self.rng));
        }
        let text: String = self.file.values().map(|word| word.lines()).collect();
        self.machine.configure(&text);
        self.history.push(format!("file {text:?}"));
    }

    /// Does the part of `skiff down` and `skiff uninstall` that concerns the record.
    fn stop(&mut self) {
        Record::preserve(&self.machine.paths);
        self.history.push("down".into());
    }

    fn back_up(&mut self) {
        let settings = Record::load(&self.machine.paths).unwrap().settings;
        self.backup = Some((serde_json::to_string(&settings).unwrap(), self.promises.clone()));
        self.history.push("backup".into());
    }

    fn restore(&mut self) {
        let Some((text, promises)) = self.backup.clone() else {
            return;
        };
        let is_new_machine = self.rng.random_bool(0.5);
        if is_new_machine {
            self.machine = Machine::new(self.name);
            self.file.clear();
            self.promises.clear();
        }
        self.history
            .push(format!("restore, new machine: {is_new_machine}"));
        let own = Record::load(&self.machine.paths).unwrap().settings;
        if self.sabotage != Sabotage::RestoreIgnoresSettings {
            Record::restore(&self.machine.paths, &serde_json::from_str(&text).unwrap()).unwrap();
        }
        for (index, promise) in promises {
            // Single sign-on by flags is a later choice of this machine, which excludes the backup's
            // file.
            let is_replaced =
                TOPICS[index].key == "authentication-config" && own.contains_key("oidc-issuer-url");
            if !is_replaced && !self.promises.contains_key(&index) {
                self.promises.insert(index, promise);
                self.overridden.remove(&index);
            }
        }
    }

    fn start(&mut self) -> Result<(), String> {
        // `up` and `install` start both processes. After a crash, `up` finds one of them still running.
        let (starter, parts): (_, &[Part]) = *[
            ("up", &[Part::Server, Part::Node][..]),
            ("up after a crash", &[Part::Server, Part::Node]),
            ("install", &[Part::Server, Part::Node]),
            ("server", &[Part::Server]),
            ("agent", &[Part::Node]),
        ]
        .choose(&mut self.rng)
        .unwrap();
        let covers = |topic: &Topic| parts.contains(&topic.part) || topic.key == "local-only";
        let mut typed = BTreeMap::new();
        for (index, topic) in TOPICS.iter().enumerate().filter(|(_, topic)| covers(topic)) {
            let word = Word::pick(topic, &mut self.rng);
            if self.rng.random_bool(0.15) && word.flags().is_some() {
                typed.insert(index, word);
            }
        }
        let line: String = typed.values().filter_map(|word| word.flags()).collect();
        let recall = match starter {
            "up after a crash" => Recall::Everything,
            _ if self.rng.random_bool(0.08) => Recall::Nothing,
            _ => Recall::Remembered,
        };
        let fails = self.rng.random_bool(0.15);
        self.history
            .push(format!("{starter} {line}({recall:?}, fails: {fails})"));

        let paths = self.machine.paths.clone();
        let stored = || std::fs::read(paths.data.join(names::RECORD)).ok();
        let before = stored();
        let given = self.machine.given(&line).unwrap();
        let given = given
            .narrow(|key| parts.contains(&key.part) || key.is_for_server() && parts.contains(&Part::Server));
        let resolved = Start::from_record(
            &given,
            Record::load(&paths).unwrap(),
            recall,
            Assignment::default(),
        );
        let Ok(start) = resolved.and_then(|start| start.check_remembered().map(|()| start)) else {
            self.history.push("refused".into());
            return (stored() == before)
                .then_some(())
                .ok_or("a refused start changed the record".into());
        };
        let said = match self.sabotage {
            Sabotage::StartsSayNothing => String::new(),
            _ => start.dropped().concat(),
        };
        if self.sabotage != Sabotage::ServicesDoNotRecord || starter.starts_with("up") {
            let outcome = start.attempt(&paths, || if fails { anyhow::bail!("failed") } else { Ok(()) });
            assert_eq!(outcome.is_err(), fails);
        }
        // The processes get their settings through a command line: the monitor's, or a unit's beside the
        // file.
        let settings = match starter {
            "install" => {
                self.machine
                    .given(&arguments(&start.unit_settings(), |_| true).join(" "))
                    .unwrap()
                    .alone()
                    .unwrap()
                    .settings
            }
            _ => Settings::from_arguments(start.settings.arguments()).unwrap(),
        };
        let indices: BTreeSet<_> = (0..TOPICS.len())
            .filter(|index| covers(&TOPICS[*index]))
            .collect();
        for index in indices {
            self.judge(index, typed.get(&index).copied(), recall, &settings, &said)?;
        }
        Ok(())
    }

    /// Compares a start with what the user has said on one topic, and updates the promise.
    fn judge(
        &mut self,
        index: usize,
        typed: Option<Word>,
        recall: Recall,
        settings: &Settings,
        said: &str,
    ) -> Result<(), String> {
        let topic = &TOPICS[index];
        let forgets = recall == Recall::Nothing;
        let observed = (topic.observe)(settings);
        let promised = self.promises.get(&index).cloned();
        let in_file = self.file.get(&index).copied();
        // A crash is no stop, so after one every flag still overrides the file.
        let flag_lasts = (promised.is_some() && !forgets) || recall == Recall::Everything;
        let is_stale = |word: &Word| flag_lasts && self.overridden.get(&index) == Some(word);
        let word = typed.or(in_file.filter(|word| !is_stale(word)));
        let expected = match word {
            Some(word) if word.is_choice => Some(word.effect(topic)),
            Some(_) => None,
            None if forgets => None,
            None => promised.clone(),
        };
        self.kept += usize::from(word.is_none() && expected.is_some());
        // A restored setting may be the one that a flag once put before this same file, which the model
        // does not follow. Keeping it is safe.
        let is_kept = typed.is_none() && promised.as_ref() == Some(&observed) && !forgets;
        if expected.as_ref().is_some_and(|expected| *expected != observed) && !is_kept {
            return Err(format!("{} must be {expected:?}, but is {observed}", topic.key));
        }
        if promised.is_some_and(|promised| promised != observed) && !said.contains(topic.key) {
            return Err(format!(
                "{} changed to {observed} without a notice: {said:?}",
                topic.key
            ));
        }
        match (typed, in_file) {
            (Some(_), Some(in_file)) => {
                self.overridden.insert(index, in_file);
            }
            (None, _) if word.is_some() || forgets => {
                self.overridden.remove(&index);
            }
            _ => {}
        }
        match expected {
            _ if is_kept => {}
            Some(expected) => {
                self.promises.insert(index, expected);
            }
            None => {
                self.promises.remove(&index);
            }
        }
        Ok(())
    }
}

/// Runs one history, and returns how often the record alone kept a setting.
fn simulate(seed: u64, sabotage: Sabotage) -> Result<usize, String> {
    let mut world = World::new(seed, sabotage);
    for _ in 0..STEPS {
        if let Err(fault) = world.step() {
            return Err(format!("seed {seed}: {fault}\n  {}", world.history.join("\n  ")));
        }
    }
    Ok(world.kept)
}

#[test]
fn no_setting_ends_without_the_users_word() {
    let seeds = std::env::var("SKIFF_TEST_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    let kept: usize = (0..seeds)
        .map(|seed| simulate(seed, Sabotage::None).unwrap_or_else(|fault| panic!("{fault}")))
        .sum();
    assert!(kept as u64 > 5 * seeds, "the histories kept only {kept} settings");
}

#[test]
fn the_simulation_notices_a_lost_record_a_bare_restore_and_a_silent_start() {
    for sabotage in [
        Sabotage::ServicesDoNotRecord,
        Sabotage::RestoreIgnoresSettings,
        Sabotage::StartsSayNothing,
    ] {
        assert!(
            (0..SEEDS).any(|seed| simulate(seed, sabotage).is_err()),
            "{sabotage:?}"
        );
    }
}

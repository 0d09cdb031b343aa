//! Decides the steps of an upgrade. No I/O and no clock.
//!
//! The order is the followers, the leader, and then the nodes. skiff goes as far as the first daemon that it
//! cannot restart, so within each group those come last.

use std::{collections::BTreeMap, fmt};

use skiff_health::{Health, Reason};

use crate::{earlier_releases::UPGRADED_BY_HAND, output::printable, upgrade::protocol::Status};

/// A server or an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Server { id: u64, name: String, is_leader: bool },
    Node { name: String, is_ready: bool },
}

impl Target {
    fn rank(&self) -> u8 {
        match self {
            Self::Server { is_leader, .. } => u8::from(*is_leader),
            Self::Node { .. } => 2,
        }
    }

    pub fn is_server(&self) -> bool {
        matches!(self, Self::Server { .. })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server { id, name, .. } => write!(out, "server {} (member {id})", printable(name)),
            Self::Node { name, .. } => write!(out, "node {}", printable(name)),
        }
    }
}

/// The result of asking a daemon.
#[derive(Clone, Debug, PartialEq)]
pub enum Observation {
    Answered(Status),
    /// The daemon runs a release that [lacks](crate::earlier_releases::lacks_upgrade) the operations of an
    /// upgrade.
    EarlierRelease,
    /// The daemon does not serve, for this reason.
    Down(String),
}

/// The way in which the new binary becomes a daemon's program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The program is the new binary already.
    Installed,
    /// skiff sends it.
    Send,
    /// The machine's owner installs it, because of this obstacle.
    Await(String),
}

/// A restart that skiff carries out.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub target: Target,
    pub status: Status,
    /// The digest of the new binary.
    pub digest: String,
    pub delivery: Delivery,
}

impl Step {
    fn new(target: Target, status: Status, digest: &str) -> Self {
        let delivery = match &status.obstacle {
            _ if status.installed.as_deref() == Some(digest) => Delivery::Installed,
            Some(obstacle) => Delivery::Await(printable(obstacle)),
            None => Delivery::Send,
        };
        Self {
            target,
            status,
            digest: digest.into(),
            delivery,
        }
    }
}

/// The daemons that do not run the new binary yet.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// The daemons that remain after the steps, in order, each with the sentence that tells the user what to
    /// do.
    pub remaining: Vec<(Target, String)>,
    /// Whether a server or a node is down. The new binary may have broken it in an earlier run.
    has_failed_daemon: bool,
}

impl Plan {
    /// Plans the upgrade to the binaries with these digests, by architecture.
    pub fn new(daemons: Vec<(Target, Observation)>, digests: &BTreeMap<&str, &str>) -> Self {
        let mut plan = Self::default();
        let mut pending = Vec::new();
        for (target, observation) in daemons {
            let advice = match observation {
                Observation::EarlierRelease => by_hand(&target, UPGRADED_BY_HAND),
                Observation::Down(why) => {
                    plan.has_failed_daemon = true;
                    format!(
                        "It is down ({}): see its log, or remove it if it is gone.",
                        printable(&why)
                    )
                }
                Observation::Answered(status) => match digests.get(status.architecture.as_str()) {
                    None => format!(
                        "Give a file for its architecture too, which is {}.",
                        printable(&status.architecture)
                    ),
                    Some(&digest) if status.running == digest => {
                        if !matches!(target, Target::Node { is_ready: false, .. }) {
                            continue;
                        }
                        plan.has_failed_daemon = true;
                        "It runs the new binary, and is not ready: see its log.".into()
                    }
                    Some(_) if !status.can_restart => by_hand(&target, "It cannot restart itself."),
                    Some(digest) => {
                        pending.push(Ok(Step::new(target, status, digest)));
                        continue;
                    }
                },
            };
            pending.push(Err((target, advice)));
        }
        pending.sort_by_key(|next| match next {
            Ok(step) => (step.target.rank(), false),
            Err((target, _)) => (target.rank(), true),
        });
        for next in pending {
            match next {
                Ok(step) if plan.remaining.is_empty() => plan.steps.push(step),
                Ok(step) => plan
                    .remaining
                    .push((step.target, "The next run upgrades it.".into())),
                Err(remaining) => plan.remaining.push(remaining),
            }
        }
        plan
    }

    /// Whether the steps would restart further nodes with a binary that may have broken one.
    pub fn risks_more_nodes(&self) -> bool {
        self.has_failed_daemon && self.steps.iter().any(|step| !step.target.is_server())
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty() && self.remaining.is_empty()
    }

    /// Returns the steps whose binaries the machines' owners install.
    pub fn awaited(&self) -> impl Iterator<Item = &Step> {
        let steps = self.steps.iter();
        steps.filter(|step| matches!(step.delivery, Delivery::Await(_)))
    }

    /// Returns the plan in sentences, one for each thing that happens.
    pub fn sentences(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        for step in &self.steps {
            if let Delivery::Await(obstacle) = &step.delivery {
                let program = printable(&step.status.program);
                let target = &step.target;
                sentences.push(format!(
                    "Wait until you have replaced {program} on {target}, because {obstacle}."
                ));
            }
        }
        if !self.steps.is_empty() {
            sentences.push("Back up the objects and keys.".into());
        }
        for step in &self.steps {
            let target = &step.target;
            let version = printable(&step.status.version);
            sentences.push(match step.delivery {
                Delivery::Send => {
                    format!("Install the binary on {target}, which runs {version}, and restart it.")
                }
                _ => format!("Restart {target}, which runs {version}."),
            });
        }
        sentences.extend(self.remaining_sentences());
        sentences
    }

    pub fn remaining_sentences(&self) -> impl Iterator<Item = String> {
        let remaining = self.remaining.iter();
        remaining.map(|(target, advice)| format!("Leave {target} to you. {advice}"))
    }
}

fn by_hand(target: &Target, reason: &str) -> String {
    let restart = if target.is_server() {
        "restart its server. Then wait until `skiff server list` shows it online"
    } else {
        "restart its agent"
    };
    format!("{reason} Install the new release there, and {restart}.")
}

/// Returns the reason why no daemon may restart now, which is that a server does not work. Other findings do
/// not count: a restart makes them no worse, and a tenant can cause some.
pub fn objection(health: &Health) -> Option<String> {
    let members = health.quorum.iter().flat_map(|quorum| &quorum.members);
    let out = members.clone().find(|member| !member.is_working);
    if health.quorum.is_some() && out.is_none() {
        return None;
    }
    let mut findings = health.findings.iter();
    let finding = findings.find(|it| it.reason.is_failure() || it.reason == Reason::MemberBehind);
    Some(printable(&match (finding, out) {
        (Some(finding), _) => format!("{}: {} {}", finding.reason, finding.message, finding.remedy),
        (None, Some(member)) => format!(
            "server {} (member {}) is starting or stopping",
            member.name, member.id
        ),
        (None, None) => "the cluster has no quorum".into(),
    }))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
    use serde_json::json;

    use super::*;

    fn digests() -> BTreeMap<&'static str, &'static str> {
        [("x86_64", "new"), ("aarch64", "new-arm")].into()
    }

    fn generated(random: &mut StdRng) -> Vec<(Target, Observation)> {
        let servers = random.random_range(1..=5);
        let mut daemons = Vec::new();
        for id in 1..=servers + random.random_range(0..5) {
            let name = format!("n{id}");
            let target = if id <= servers {
                Target::Server {
                    id,
                    name,
                    is_leader: id == 1,
                }
            } else {
                Target::Node { name, is_ready: true }
            };
            let architecture = if random.random() { "x86_64" } else { "aarch64" };
            let new = digests()[architecture];
            let status = Status {
                architecture: architecture.into(),
                running: if random.random_bool(0.3) { new } else { "old" }.into(),
                installed: [None, Some("old"), Some(new)][random.random_range(0..3)].map(Into::into),
                obstacle: random.random_bool(0.5).then(|| "it belongs to a package".into()),
                can_restart: random.random_bool(0.9),
                ..Status::default()
            };
            let observation = match random.random_range(0..20) {
                0 => Observation::EarlierRelease,
                1 => Observation::Down("timed out".into()),
                _ => Observation::Answered(status),
            };
            daemons.push((target, observation));
        }
        daemons.shuffle(random);
        daemons
    }

    #[test]
    fn each_outdated_daemon_is_planned_once_in_order_and_a_second_run_continues() {
        for seed in 0..500 {
            let mut daemons = generated(&mut StdRng::seed_from_u64(seed));
            let plan = Plan::new(daemons.clone(), &digests());
            let steps = plan.steps.iter().map(|step| &step.target);
            let order = Vec::from_iter(steps.chain(plan.remaining.iter().map(|(target, _)| target)));
            assert!(order.is_sorted_by_key(|target| target.rank()), "seed {seed}");
            for (target, observation) in &daemons {
                let is_done = matches!(observation, Observation::Answered(status) if status.running != "old");
                let count = order.iter().filter(|planned| **planned == target).count();
                assert_eq!(count, usize::from(!is_done), "seed {seed}");
            }
            for (index, step) in plan.steps.iter().enumerate() {
                assert!(step.status.can_restart, "seed {seed}");
                assert_eq!(step.digest, digests()[step.status.architecture.as_str()]);
                assert!(step.delivery != Delivery::Send || step.status.obstacle.is_none());
                let (_, observation) = daemons.iter_mut().find(|(it, _)| *it == step.target).unwrap();
                *observation = Observation::Answered(Status {
                    running: step.digest.clone(),
                    ..step.status.clone()
                });
                let next = Plan::new(daemons.clone(), &digests());
                assert_eq!(next.steps, plan.steps[index + 1..], "seed {seed}");
                assert_eq!(next.remaining, plan.remaining, "seed {seed}");
            }
        }
    }

    fn node(is_ready: bool, architecture: &str, running: &str) -> (Target, Observation) {
        let status = Status {
            architecture: architecture.into(),
            running: running.into(),
            can_restart: true,
            ..Status::default()
        };
        (
            Target::Node {
                name: "pi".into(),
                is_ready,
            },
            Observation::Answered(status),
        )
    }

    #[test]
    fn an_odd_node_holds_no_other_up_and_its_text_cannot_control_the_terminal() {
        let plan = Plan::new(
            vec![node(true, "arm\x1b[2J", "old"), node(true, "x86_64", "old")],
            &digests(),
        );
        assert_eq!(plan.steps.len(), 1);
        assert!(plan.remaining[0].1.ends_with("which is arm [2J."), "{plan:?}");
    }

    #[test]
    fn a_node_that_the_binary_may_have_broken_is_not_done_and_the_next_one_needs_consent() {
        let outdated = node(true, "x86_64", "old");
        let down = (outdated.0.clone(), Observation::Down("timed out".into()));
        for failed in [node(false, "x86_64", "new"), down] {
            assert!(!Plan::new(vec![failed.clone()], &digests()).is_empty());
            assert!(Plan::new(vec![failed, outdated.clone()], &digests()).risks_more_nodes());
        }
        assert!(!Plan::new(vec![node(false, "x86_64", "old"), outdated], &digests()).risks_more_nodes());
    }

    #[test]
    fn only_a_server_that_does_not_work_holds_an_upgrade_up() {
        let health = |is_working: bool, reason: &str| -> Health {
            let member =
                json!({"id": 2, "name": "b", "isVoter": true, "isUp": true, "isWorking": is_working});
            let finding = json!({"reason": reason, "subject": "cluster", "message": "M.", "remedy": "R."});
            let quorum = json!({"members": [member], "toleratedFailures": 0});
            serde_json::from_value(json!({"quorum": quorum, "findings": [finding]})).unwrap()
        };
        for reason in Reason::ALL {
            assert_eq!(objection(&health(true, reason.as_str())), None);
            assert!(objection(&health(false, reason.as_str())).is_some());
        }
        assert_eq!(
            objection(&health(false, "MemberDown")).unwrap(),
            "MemberDown: M. R."
        );
        assert!(
            objection(&Health {
                quorum: None,
                findings: Vec::new()
            })
            .is_some()
        );
    }
}

//! The parts of Kubernetes' API that skiff accepts but does not carry out.
//!
//! A *gap* is one such part, with its effect and a remedy. [`find`] reports the gaps that an object uses, and
//! admission turns each into a warning or an error. The list in `docs/reference/differences.md` is written
//! from the same entries. Every other name of the API has its verdict in the folder `verdicts`, whose README
//! describes the tests that keep both complete.

mod access;
mod api;
mod network;
mod nodes;
mod pods;
mod search;
mod storage;
mod workloads;

use serde_json::Value;

pub use search::{Finding, find};

/// Returns all gaps, in the order of the manual.
pub(crate) fn all() -> impl Iterator<Item = &'static Gap> {
    [
        pods::GAPS,
        workloads::GAPS,
        storage::GAPS,
        network::GAPS,
        nodes::GAPS,
        access::GAPS,
        api::GAPS,
    ]
    .into_iter()
    .flatten()
}

/// The answer to a write that uses a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// The write succeeds with a warning.
    Warned,
    /// The write fails. This is the verdict on a restriction that skiff cannot enforce.
    Refused,
}

/// A part of the API that skiff does not carry out. Start from [`Gap::WARNED`] or [`Gap::REFUSED`].
pub(crate) struct Gap {
    pub(crate) handling: Handling,
    /// The places at which an object uses the gap.
    pub(crate) subjects: &'static [Subject],
    /// Limits the gap to some uses of its subjects. Without a condition, every value that is not empty
    /// counts.
    pub(crate) condition: Option<Condition>,
    /// A clause that says what happens instead. It names skiff, so that nobody takes it for Kubernetes'.
    pub(crate) effect: &'static str,
    /// A clause that says what the user can do.
    pub(crate) remedy: &'static str,
    /// Whether the gap is one of the built-in load balancer, which a cluster may have disabled.
    pub(crate) is_of_load_balancer: bool,
    /// Further names that lack for the same reason, such as feature gates and status fields. Each item is a
    /// line in the format of the folder `verdicts`.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only the tests of the verdicts read it")
    )]
    pub(crate) related: &'static [&'static str],
}

impl Gap {
    const WARNED: Self = Self {
        handling: Handling::Warned,
        subjects: &[],
        condition: None,
        effect: "",
        remedy: "",
        is_of_load_balancer: false,
        related: &[],
    };

    const REFUSED: Self = Self {
        handling: Handling::Refused,
        ..Self::WARNED
    };
}

/// A place in the schemas. Its first member is the [name of a type](skiff_schema::Type::name).
#[derive(Clone, Copy)]
pub(crate) enum Subject {
    /// Every object of a kind.
    Kind(&'static str),
    /// Fields of a type, wherever an object holds that type.
    Fields(&'static str, &'static [&'static str]),
    /// Keys of a map, which the second member names by its path in the type: `metadata.annotations`, for
    /// example. A key that ends with `*` is a prefix.
    Keys(&'static str, &'static str, &'static [&'static str]),
}

impl Subject {
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Kind(name) | Self::Fields(name, _) | Self::Keys(name, ..) => name,
        }
    }
}

/// The uses of a subject that belong to a gap.
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "only the tests of the verdicts read the texts")
)]
pub(crate) struct Condition {
    /// Decides on the subject's value. The second argument is the object of the subject's type.
    pub(crate) holds: fn(&Value, &Value) -> bool,
    /// Describes those uses for the manual, as a phrase that follows the subject's name.
    pub(crate) description: &'static str,
    /// For each subject, an object of its type for which the condition holds, in JSON.
    pub(crate) examples: &'static [&'static str],
    /// For each subject, an object of its type for which the condition does not hold, in JSON.
    pub(crate) counterexamples: &'static [&'static str],
}

/// The path of an object's annotations, for [`Subject::Keys`].
const ANNOTATIONS: &str = "metadata.annotations";

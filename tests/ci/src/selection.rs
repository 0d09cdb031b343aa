//! Decides which runs of the end-to-end tests each test command includes.

use std::{collections::BTreeSet, str::FromStr};

use crate::case::Run;

/// The variable that names the [`Set`] to run.
pub(crate) const SET_VARIABLE: &str = "SKIFF_TEST_SET";

/// A set of runs. `Ci` and `Repeats` do not overlap, and together they are `Everything`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Set {
    /// A test of every feature, for `./test`.
    Features,
    /// Every run that repeats no other, for `./test --all`.
    Ci,
    /// The variants, and the root runs that take the same path as their rootless ones, for `./test
    /// --repeats`.
    Repeats,
    /// The default, so that a filter finds any run.
    Everything,
}

/// A mistake in the choice of tests.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SelectionError {
    #[error("{SET_VARIABLE} is {0:?}; it takes features, ci, repeats or everything")]
    UnknownSet(String),
    #[error("the selection names {0}, which matches no test that it could apply to")]
    StaleEntry(&'static str),
    #[error("the selection has no test of {0} among its features")]
    UncoveredModule(&'static str),
    #[error(
        "CI must run {0}, because it is a feature's test or has variants, but the selection lists a variant in it"
    )]
    NeededInCi(&'static str),
}

impl FromStr for Set {
    type Err = SelectionError;

    fn from_str(text: &str) -> Result<Self, SelectionError> {
        match text {
            "features" => Ok(Self::Features),
            "ci" => Ok(Self::Ci),
            "repeats" => Ok(Self::Repeats),
            "everything" => Ok(Self::Everything),
            _ => Err(SelectionError::UnknownSet(text.to_owned())),
        }
    }
}

/// Lists of tests. An entry is a module with its children, such as `pods::life`, or one function, such as
/// `pods::life::exit_codes_make_the_phase`.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// The tests that `./test` runs, once each. Every top-level module needs one.
    pub features: &'static [&'static str],
    /// The tests that CI runs as root too, because root takes another path through skiff.
    pub root_differs: &'static [&'static str],
    /// Pairs of a test that CI runs and its variants, which CI leaves to the release check.
    pub variants: &'static [(&'static str, &'static [&'static str])],
}

impl Selection {
    /// Whether a set includes a run.
    pub(crate) fn includes(&self, set: Set, run: Run) -> bool {
        let is_in = |list: &[&str]| list.iter().any(|entry| names(entry, run));
        let is_repeat = self.is_variant(run) || (run.is_second_run() && !is_in(self.root_differs));
        match set {
            Set::Features => is_in(self.features) && !run.is_second_run(),
            Set::Ci => !is_repeat,
            Set::Repeats => is_repeat,
            Set::Everything => true,
        }
    }

    fn is_variant(&self, run: Run) -> bool {
        self.variant_entries().any(|entry| names(entry, run))
    }

    fn variant_entries(&self) -> impl Iterator<Item = &'static &'static str> {
        self.variants.iter().flat_map(|(_, variants)| *variants)
    }

    /// Checks that no entry was left behind by a rename, that CI runs the features' tests and those with
    /// variants, and that `./test` covers every top-level module.
    pub(crate) fn check(&self, runs: &[Run]) -> Result<(), SelectionError> {
        let originals = self.variants.iter().map(|(original, _)| original);
        let needed = self.features.iter().chain(originals);
        for entry in needed.clone().chain(self.variant_entries()) {
            if !runs.iter().any(|run| names(entry, *run)) {
                return Err(SelectionError::StaleEntry(entry));
            }
        }
        for entry in needed {
            if runs.iter().any(|run| names(entry, *run) && self.is_variant(*run)) {
                return Err(SelectionError::NeededInCi(entry));
            }
        }
        for entry in self.root_differs {
            if !runs.iter().any(|run| run.is_second_run() && names(entry, *run)) {
                return Err(SelectionError::StaleEntry(entry));
            }
        }
        let covered: BTreeSet<&str> = self.features.iter().map(|entry| top_level(entry)).collect();
        let mut modules = runs.iter().map(|run| top_level(run.module()));
        match modules.find(|module| !covered.contains(module)) {
            Some(module) => Err(SelectionError::UncoveredModule(module)),
            None => Ok(()),
        }
    }
}

/// Whether an entry names the function of a run, or a module that contains it.
fn names(entry: &str, run: Run) -> bool {
    let path = format!("{}::{}::", run.module(), run.case.name);
    path.starts_with(&format!("{entry}::"))
}

fn top_level(path: &str) -> &str {
    path.split_once("::").map_or(path, |(first, _)| first)
}

#[cfg(test)]
mod tests {
    use super::*;

    mod pods {
        crate::cases! { shared: limits, limits_of_logs; root: users; }

        fn limits(_: &crate::Cluster) -> crate::Outcome {
            Ok(())
        }
        fn limits_of_logs(_: &crate::Cluster) -> crate::Outcome {
            Ok(())
        }
        fn users(_: crate::User) -> crate::Outcome {
            Ok(())
        }
    }

    const LIMITS: &str = "selection::tests::pods::limits";
    const LOGS: &str = "selection::tests::pods::limits_of_logs";
    const SELECTION: Selection = Selection {
        features: &[LIMITS],
        root_differs: &[LIMITS],
        variants: &[],
    };

    fn chosen(set: Set) -> BTreeSet<String> {
        chosen_by(SELECTION, set)
    }

    fn chosen_by(selection: Selection, set: Set) -> BTreeSet<String> {
        let runs = Run::all().into_iter().filter(|run| selection.includes(set, *run));
        runs.map(|run| run.name().replace("selection::tests::pods::", ""))
            .collect()
    }

    #[test]
    fn ci_runs_every_function_and_leaves_only_repeats() {
        let names = |list: &[&str]| list.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(chosen(Set::Features), names(&["as_an_ordinary_user::limits"]));
        assert_eq!(chosen(Set::Repeats), names(&["as_root::limits_of_logs"]));
        assert_eq!(chosen(Set::Ci), &chosen(Set::Everything) - &chosen(Set::Repeats));
        assert_eq!(chosen(Set::Everything).len(), 5);
    }

    #[test]
    fn every_run_of_a_variant_moves_from_ci_to_the_repeats() {
        let selection = Selection {
            root_differs: &["selection"],
            variants: &[(LIMITS, &[LOGS])],
            ..SELECTION
        };
        assert_eq!(selection.check(&Run::all()), Ok(()));
        let repeats = chosen_by(selection, Set::Repeats);
        assert_eq!(
            Vec::from_iter(&repeats),
            ["as_an_ordinary_user::limits_of_logs", "as_root::limits_of_logs"]
        );
        assert_eq!(chosen_by(selection, Set::Ci), &chosen(Set::Everything) - &repeats);
    }

    #[test]
    fn a_variant_needs_a_test_that_stays_in_ci_and_is_no_features_test() {
        let check = |variants| {
            Selection {
                variants,
                ..SELECTION
            }
            .check(&Run::all())
        };
        assert_eq!(check(&[(LOGS, &[LOGS])]), Err(SelectionError::NeededInCi(LOGS)));
        assert_eq!(
            check(&[(LOGS, &[LIMITS])]),
            Err(SelectionError::NeededInCi(LIMITS))
        );
        assert_eq!(
            check(&[("gone", &[LOGS])]),
            Err(SelectionError::StaleEntry("gone"))
        );
        assert_eq!(
            check(&[(LIMITS, &["gone"])]),
            Err(SelectionError::StaleEntry("gone"))
        );
    }

    #[test]
    fn stale_entries_and_uncovered_modules_are_refused() {
        let check = |features, root_differs| {
            Selection {
                features,
                root_differs,
                variants: &[],
            }
            .check(&Run::all())
        };
        assert_eq!(check(&["selection"], &[]), Ok(()));
        assert_eq!(check(&[], &[]), Err(SelectionError::UncoveredModule("selection")));
        assert_eq!(check(&["select"], &[]), Err(SelectionError::StaleEntry("select")));
        let root_only = "selection::tests::pods::users";
        assert_eq!(
            check(&["selection"], &["selection::tests::pods::users"]),
            Err(SelectionError::StaleEntry(root_only))
        );
    }
}

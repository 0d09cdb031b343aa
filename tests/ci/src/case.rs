//! Declares end-to-end tests: [`cases!`] registers plain functions, which [`run_cases`](crate::run_cases)
//! then runs.

use anyhow::Result;

use crate::{Cluster, UnmetNeed, User};

/// The result of a test function.
pub type Outcome = Result<()>;

/// A test function, by the argument that it takes.
#[derive(Clone, Copy, Debug)]
pub enum Body {
    /// Runs on the cluster that it shares with the other tests of the same user, rootless and as root.
    Shared(fn(&Cluster) -> Outcome),
    /// Starts its own cluster, rootless and as root.
    Own(fn(User) -> Outcome),
    /// Starts its own cluster, only as root.
    Root(fn(User) -> Outcome),
    /// Starts its own cluster, only rootless.
    Ordinary(fn(User) -> Outcome),
    /// Needs no user.
    Plain(fn() -> Outcome),
}

/// A test function that [`cases!`](crate::cases) has registered.
#[derive(Debug)]
pub struct Case {
    /// The `module_path!()` of the function, which starts with the name of the test binary.
    pub module: &'static str,
    /// The name of the function.
    pub name: &'static str,
    /// The function.
    pub body: Body,
}

inventory::collect!(Case);

/// One run of a [`Case`], as one of the users that it is declared for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub case: &'static Case,
    pub user: User,
}

impl Run {
    /// Returns every run of every registered case.
    pub fn all() -> Vec<Self> {
        let runs_of = |case: &'static Case| {
            let users: &[User] = match case.body {
                Body::Shared(_) | Body::Own(_) => &[User::Ordinary, User::Root],
                Body::Root(_) => &[User::Root],
                Body::Ordinary(_) | Body::Plain(_) => &[User::Ordinary],
            };
            users.iter().map(move |&user| Self { case, user })
        };
        inventory::iter::<Case>.into_iter().flat_map(runs_of).collect()
    }

    /// The path of the function's module, without the name of the test binary.
    pub fn module(self) -> &'static str {
        self.case.module.split_once("::").map_or("", |(_, path)| path)
    }

    /// Returns the name by which users select this run, such as
    /// `pods::life::as_root::exit_codes_make_the_phase`.
    pub fn name(self) -> String {
        let group = match (self.case.body, self.user) {
            (Body::Plain(_), _) => "without_a_cluster",
            (_, User::Root) => "as_root",
            (_, User::Ordinary) => "as_an_ordinary_user",
        };
        format!("{}::{group}::{}", self.module(), self.case.name)
    }

    /// Whether this is the root run of a function that also runs rootless.
    pub fn is_second_run(self) -> bool {
        self.user == User::Root && matches!(self.case.body, Body::Shared(_) | Body::Own(_))
    }

    /// Whether this run uses a shared cluster.
    pub fn is_shared(self) -> bool {
        matches!(self.case.body, Body::Shared(_))
    }

    /// Calls the test function.
    pub fn execute(self) -> Outcome {
        match self.case.body {
            Body::Plain(test) => test(),
            Body::Own(test) | Body::Root(test) | Body::Ordinary(test) => {
                self.user.available()?;
                test(self.user)
            }
            Body::Shared(test) => {
                self.user.available()?;
                let cluster = Cluster::shared(self.user)?;
                match test(&cluster) {
                    Err(error) if !error.is::<UnmetNeed>() => {
                        anyhow::bail!("{error:#}\n{}", cluster.last_words())
                    }
                    outcome => outcome,
                }
            }
        }
    }
}

/// Turns functions into tests. `shared:` ones take a [`&Cluster`](Cluster) that all of them share, and `own:`
/// ones the [`User`] to start a cluster as; both have a run as an ordinary user and one as root. `root:` and
/// `ordinary:` ones take a [`User`] too, and run only as that one. `plain:` ones take nothing. A
/// [`Selection`](crate::Selection) decides which command includes which run.
#[macro_export]
macro_rules! cases {
    (@each $body:ident: $($name:ident)*) => {
        $($crate::submit! {
            $crate::Case { module: module_path!(), name: stringify!($name), body: $crate::Body::$body($name) }
        })*
    };
    (
        $(shared: $($shared:ident),* $(,)?;)?
        $(own: $($own:ident),* $(,)?;)?
        $(root: $($root:ident),* $(,)?;)?
        $(ordinary: $($ordinary:ident),* $(,)?;)?
        $(plain: $($plain:ident),* $(,)?;)?
    ) => {
        $($crate::cases!(@each Shared: $($shared)*);)?
        $($crate::cases!(@each Own: $($own)*);)?
        $($crate::cases!(@each Root: $($root)*);)?
        $($crate::cases!(@each Ordinary: $($ordinary)*);)?
        $($crate::cases!(@each Plain: $($plain)*);)?
    };
}

//! The commands that messages advise.
//!
//! A machine can have several clusters, so an advised command must select the one that the message is about.
//! A process acts on one cluster. It calls [`address`] once it has chosen that cluster, and every [`Remedy`]
//! then renders with the flags that select it.

use std::{fmt, sync::OnceLock};

static PROGRAM: OnceLock<String> = OnceLock::new();

/// The start of a command that needs no flag to find its cluster.
pub const PLAIN: &str = "skiff";

/// Sets the start of every advised command, such as `skiff --name shop`. Only the first call of a process
/// counts.
pub fn address(program: String) {
    let _ = PROGRAM.set(program);
}

/// Returns the start of a command for this process's cluster.
pub fn program() -> &'static str {
    PROGRAM.get().map_or(PLAIN, String::as_str)
}

/// A command of skiff for this process's cluster. It displays in backticks, as part of a sentence.
#[derive(Clone, Debug)]
pub struct Remedy {
    program: String,
    words: String,
}

impl Remedy {
    /// Takes the words that follow the program and its global flags, such as `down --purge`.
    pub fn new(words: impl Into<String>) -> Self {
        Self {
            program: program().to_owned(),
            words: words.into(),
        }
    }

    /// Addresses other directories than those of this process's cluster. `program` has the flags that select
    /// them.
    #[must_use]
    pub fn via(self, program: &str) -> Self {
        Self {
            program: program.to_owned(),
            ..self
        }
    }

    /// Returns the command without backticks, for a line of its own.
    pub fn line(&self) -> String {
        format!("{} {}", self.program, self.words)
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.line())
    }
}

/// Quotes a word for a command that a person pastes into a shell.
pub fn shell_word(word: &str) -> String {
    let quoted = shlex::Quoter::new().allow_nul(true).quote(word);
    quoted.expect("only a NUL can be refused").into_owned()
}

/// Makes a [`Remedy`] from the arguments of `format!`.
#[macro_export]
macro_rules! remedy {
    ($($words:tt)*) => { $crate::Remedy::new(::std::fmt::format(format_args!($($words)*))) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_selects_the_cluster_of_the_process_unless_it_names_another() {
        address("skiff --name shop".into());
        assert_eq!(remedy!("down").to_string(), "`skiff --name shop down`");
        let other = remedy!("volume delete {}", "a").via("skiff --data-dir /d");
        assert_eq!(other.line(), "skiff --data-dir /d volume delete a");
    }
}

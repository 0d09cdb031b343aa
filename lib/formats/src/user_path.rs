//! Resolves a path that a person typed where no shell expands it: in a file, or after the `=` of a flag.

use std::path::{Path, PathBuf};

/// The ways to write the home directory as the first component of a path.
const HOME_NAMES: [&str; 3] = ["~", "$HOME", "${HOME}"];

/// A path begins with a variable that has no value here.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot expand {name}; {}", remedy(name))]
pub struct UnknownVariable {
    /// The first component of the path, such as `$XDG_DATA_HOME`.
    pub name: String,
}

fn remedy(name: &str) -> &'static str {
    if HOME_NAMES.contains(&name) {
        "this user has no home directory, so write the full path"
    } else {
        "write the full path, or begin it with ~/ or $HOME/"
    }
}

/// Replaces a leading `~`, `$HOME` or `${HOME}` with the home directory. Other paths start at `base`.
///
/// Earlier releases took such names literally, and created folders called `~` or `$HOME` in `base`. A path
/// that exists under its literal name therefore stays in use.
///
/// # Errors
/// If the path begins with another variable, or needs the home directory of a user who has none.
pub fn resolve(base: &Path, path: &Path) -> Result<PathBuf, UnknownVariable> {
    resolve_with_home(base, path, std::env::home_dir)
}

fn resolve_with_home(
    base: &Path,
    path: &Path,
    home: impl FnOnce() -> Option<PathBuf>,
) -> Result<PathBuf, UnknownVariable> {
    let literal = base.join(path);
    let mut components = path.iter();
    let first = components.next().unwrap_or_default().to_string_lossy();
    // If `base` cannot be searched, no earlier release has used a folder in it either.
    if !(first == "~" || is_variable(&first)) || literal.exists() {
        return Ok(literal);
    }
    if HOME_NAMES.contains(&&*first)
        && let Some(home) = home()
    {
        return Ok(home.join(components.as_path()));
    }
    Err(UnknownVariable {
        name: first.into_owned(),
    })
}

/// Returns whether a component begins like `$NAME`, `${NAME}` or `$(command)`.
fn is_variable(component: &str) -> bool {
    component
        .strip_prefix('$')
        .is_some_and(|name| name.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(base: &Path, path: &str) -> Result<PathBuf, UnknownVariable> {
        resolve_with_home(base, path.as_ref(), || Some("/home/me".into()))
    }

    #[test]
    fn only_the_first_component_is_expanded() {
        for (path, expected) in [
            ("~", "/home/me"),
            ("~/a", "/home/me/a"),
            ("$HOME", "/home/me"),
            ("$HOME//a/b", "/home/me/a/b"),
            ("${HOME}/a", "/home/me/a"),
            ("", "/base"),
            ("a/$HOME/~", "/base/a/$HOME/~"),
            ("./$DATA", "/base/$DATA"),
            ("~a", "/base/~a"),
            ("$1", "/base/$1"),
            ("/$HOME", "/$HOME"),
        ] {
            assert_eq!(resolved("/base".as_ref(), path), Ok(expected.into()), "{path}");
        }
    }

    #[test]
    fn other_variables_and_a_missing_home_are_refused() {
        for name in ["$DATA", "${DATA}", "$HOMES", "${HOME}s", "$home", "$(pwd)"] {
            let error = resolved("/base".as_ref(), &format!("{name}/a")).unwrap_err();
            assert_eq!(error.name, name);
        }
        let error = resolve_with_home("/base".as_ref(), "~/a".as_ref(), || None).unwrap_err();
        assert!(error.to_string().contains("no home directory"));
    }

    #[test]
    fn a_literal_folder_of_an_earlier_release_stays_in_use() {
        let base = tempfile::tempdir().unwrap();
        for path in ["~/a", "$HOME/a", "$DATA/a"] {
            let literal = base.path().join(path);
            std::fs::create_dir_all(&literal).unwrap();
            assert_eq!(resolved(base.path(), path), Ok(literal));
        }
        assert_eq!(resolved(base.path(), "$HOME/b"), Ok("/home/me/b".into()));
    }
}

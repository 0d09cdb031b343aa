//! Normalizes the paths in a pod's spec.

use std::path::{Component, Path, PathBuf};

/// Returns `path` as an absolute path without `.`, `..` and needless slashes. A relative path starts at `/`.
pub fn absolute(path: &str) -> String {
    format!("/{}", relative(path))
}

/// Returns [`absolute`] without its first slash.
pub fn relative(path: &str) -> String {
    let mut clean = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => {
                clean.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    clean.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_path_are_the_same() {
        for path in ["/a/b", "a/b", "./a/b/", "//a//b/.", "/a/x/../b", "../../a/./b"] {
            assert_eq!(absolute(path), "/a/b", "{path}");
        }
        for root in ["", ".", "/", "/a/.."] {
            assert_eq!(absolute(root), "/", "{root}");
        }
    }
}

//! The registries for which the user has lent their own logins to all pods of the node.
//!
//! The store's `lent-logins.json` lists only names. The logins stay where the user keeps them, so a later
//! `docker login` or `docker logout` counts at once.

use std::{collections::BTreeSet, fmt, io::ErrorKind, str::FromStr};

use skiff_support::{AtomicFile, chain};

use super::Scope;
use crate::{Error, ImageStore, LoginSharing, check_registry, index};

const FILE: &str = "lent-logins.json";

/// A registry, or the repositories at and below a path there: `HOST[:PORT][/PATH]`.
#[derive(Clone, Debug)]
pub struct LoginScope(String);

impl FromStr for LoginScope {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        check_registry(text)?;
        // Only in a URL is `/v1` or `/v2` the path of the API, and not the beginning of a repository.
        let Scope { host, path } = if text.contains("://") {
            Scope::parse(text)
        } else {
            Scope::literal(text)
        };
        Ok(Self(format!("{host}/{path}").trim_end_matches('/').to_owned()))
    }
}

impl fmt::Display for LoginScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl ImageStore {
    /// Lets every pod pull with the user's logins within `scope`; blocks.
    pub fn lend_login(&self, scope: &LoginScope) -> Result<(), Error> {
        self.change_loans(|loans| loans.insert(scope.0.clone())).map(drop)
    }

    /// Ends a loan; blocks. Returns false if there is none with exactly this scope.
    pub fn withdraw_login(&self, scope: &LoginScope) -> Result<bool, Error> {
        self.change_loans(|loans| loans.remove(&scope.0))
    }

    /// Returns the scopes of all loans; blocks.
    pub fn lent_logins(&self) -> Result<BTreeSet<String>, Error> {
        let path = self.inner.config.dir.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| Error::store("parse", &path, e)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
            Err(e) => Err(Error::store("read", &path, e)),
        }
    }

    /// Writes the loans if `change` returns true, and returns that.
    fn change_loans(&self, change: impl FnOnce(&mut BTreeSet<String>) -> bool) -> Result<bool, Error> {
        let dir = &self.inner.config.dir;
        let _lock = index::lock(dir)?;
        let mut loans = self.lent_logins()?;
        if !change(&mut loans) {
            return Ok(false);
        }
        let path = dir.join(FILE);
        let write = || {
            AtomicFile::new(&path)
                .private()
                .write(serde_json::to_vec(&loans)?)
        };
        write().map_err(|e| Error::store("write", &path, e))?;
        Ok(true)
    }

    /// Returns which of the user's logins a pull may use for a repository at `host`; blocks.
    pub(crate) fn login_sharing(&self, host: &str, repository: &str) -> LoginSharing {
        // The slash keeps a loan for `team` from covering `teamwork`.
        let covers = |scope: &String| Scope::literal(&format!("{scope}/")).covers(host, repository);
        match self.lent_logins() {
            Ok(loans) if loans.iter().any(covers) => return LoginSharing::All,
            Ok(_) => {}
            Err(error) => tracing::warn!(error = chain(&error), "no login is lent"),
        }
        self.inner.config.user_files.sharing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, testing};

    #[test]
    fn a_loan_for_a_path_that_looks_like_the_api_does_not_cover_the_whole_registry() {
        let (_dir, store) = testing::store(Config::default());
        store.lend_login(&"a.test/v2".parse().unwrap()).unwrap();
        assert_eq!(store.login_sharing("a.test", "v2/app"), LoginSharing::All);
        assert_eq!(store.login_sharing("a.test", "other/app"), LoginSharing::Nothing);
    }

    #[test]
    fn a_loan_covers_one_host_and_whole_path_components_until_it_is_withdrawn() {
        let (dir, store) = testing::store(Config::default());
        let scope = |text: &str| text.parse::<LoginScope>().unwrap();
        let is_lent = |host, repository| store.login_sharing(host, repository) == LoginSharing::All;
        store.lend_login(&scope("https://A.test/v1/")).unwrap();
        store.lend_login(&scope("b.test/team")).unwrap();
        assert!(is_lent("a.test", "app") && is_lent("b.test", "team/app") && is_lent("b.test", "team"));
        assert!(!is_lent("a.test:5000", "app") && !is_lent("b.test", "teamwork/app"));

        assert!(!store.withdraw_login(&scope("b.test")).unwrap());
        assert!(store.withdraw_login(&scope("a.test")).unwrap());
        assert!(!is_lent("a.test", "app") && is_lent("b.test", "team/app"));
        std::fs::write(dir.path().join("store").join(FILE), "[").unwrap();
        assert!(!is_lent("b.test", "team/app"));
        assert!("me:word@a.test".parse::<LoginScope>().is_err());
    }
}

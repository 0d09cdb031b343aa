//! Limits how long a container waits for a registry when an import of its image could run at once.
//!
//! Most networks without a route refuse at once. One that drops packets costs the first start the whole
//! timeout, and the starts of the next minute a short one. The registry is still asked every time.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, error::Elapsed, timeout};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a registry that has just been silent.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a silence is remembered.
const MEMORY: Duration = Duration::from_secs(60);

/// The times at which registries were last silent, by namespace and registry. No namespace can shorten the
/// timeout of another.
#[derive(Default)]
pub(crate) struct RegistryDeadlines(Mutex<HashMap<(String, String), Instant>>);

impl RegistryDeadlines {
    /// Runs a request to the registry of `full_name` within its timeout.
    pub async fn limit<T>(
        &self,
        namespace: &str,
        full_name: &str,
        request: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let (registry, _) = full_name.split_once('/').unwrap_or((full_name, ""));
        let key = (namespace.to_owned(), registry.to_owned());
        let was_silent = {
            let mut silences = self.0.lock();
            silences.retain(|_, since| since.elapsed() < MEMORY);
            silences.contains_key(&key)
        };
        let result = timeout(if was_silent { SHORT_TIMEOUT } else { TIMEOUT }, request).await;
        if result.is_ok() {
            self.0.lock().remove(&key);
        } else if !was_silent {
            self.0.lock().insert(key, Instant::now());
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_registry_gets_little_time_from_one_namespace_for_a_minute() {
        let deadlines = RegistryDeadlines::default();
        let answers = async |namespace: &str, name: &str, delay: Duration| {
            let request = tokio::time::sleep(delay);
            deadlines.limit(namespace, name, request).await.is_ok()
        };
        let slow = TIMEOUT / 2;
        assert!(!answers("red", "r.test/a:1", TIMEOUT * 2).await);
        assert!(!answers("red", "r.test/b:1", slow).await);
        assert!(answers("blue", "r.test/a:1", slow).await);
        assert!(answers("red", "s.test/a:1", slow).await);
        tokio::time::advance(MEMORY).await;
        assert!(answers("red", "r.test/a:1", slow).await);

        assert!(!answers("red", "r.test/a:1", TIMEOUT * 2).await);
        assert!(answers("red", "r.test/a:1", SHORT_TIMEOUT / 2).await);
        assert!(answers("red", "r.test/a:1", slow).await);
    }
}

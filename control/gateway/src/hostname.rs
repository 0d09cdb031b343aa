//! Host names of listeners and routes. An empty name matches all hosts, and a wildcard covers any number of
//! labels.

/// Whether the host name `wide` matches every name that `narrow` does. Either may be a wildcard, and an empty
/// `wide` matches all.
pub fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty()
        || wide == narrow
        || wide
            .strip_prefix('*')
            .is_some_and(|suffix| narrow.ends_with(suffix))
}

/// Returns the names that both a listener and a route match.
pub fn intersect(listener: &str, route: &[String]) -> Vec<String> {
    let mut names: Vec<String> = route
        .iter()
        .filter(|name| covers(listener, name))
        .cloned()
        .collect();
    if route.is_empty() || route.iter().any(|name| covers(name, listener)) {
        names.push(listener.to_owned());
    }
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_narrower_name_of_each_pair_remains() {
        let route = ["a.test", "*.a.test", "x.y.a.test", "ba.test"].map(str::to_owned);
        assert_eq!(intersect("*.a.test", &route), ["*.a.test", "x.y.a.test"]);
        assert_eq!(intersect("w.a.test", &route), ["w.a.test"]);
        assert_eq!(intersect("", &[]), [""]);
        assert!(intersect("b.test", &route).is_empty());
    }
}

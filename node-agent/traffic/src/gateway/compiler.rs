//! Compiles the regular expressions of routes a slice at a time. A namespace's changes wait for its own
//! expressions only.
//!
//! Listeners and certificates do not wait. If a listener is renamed or a CA is removed meanwhile, the routes
//! that named the old one are out of service until their namespace's expressions are compiled.

use std::collections::HashMap;

use skiff_ingress::Pattern;
use skiff_protocol::gateway::{Route, Text};
use skiff_tasks::shares::Staging;

/// The compiled expressions of a route, by their text. An invalid one is `None`.
pub(super) type Patterns = HashMap<String, Option<Pattern>>;

/// A route with its expressions.
pub(super) struct CompiledRoute {
    pub route: Route,
    pub patterns: Patterns,
}

/// Changed routes by key. `None` removes a route.
type Changes = HashMap<String, Option<CompiledRoute>>;

#[derive(Default)]
pub(super) struct Compiler {
    /// The namespace of each route that the server has, by key.
    namespaces: HashMap<String, String>,
    staging: Staging<Changes>,
    /// Whether a configuration has been compiled. The first is compiled at once, because no earlier one
    /// serves meanwhile.
    has_started: bool,
}

impl Compiler {
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.namespaces.keys()
    }

    pub fn set(&mut self, key: String, route: Route) {
        let (namespace, _) = route.owner.split_once('/').unwrap_or_default();
        self.namespaces.insert(key.clone(), namespace.to_owned());
        let patterns = Patterns::new();
        self.staging
            .batch(namespace)
            .insert(key, Some(CompiledRoute { route, patterns }));
    }

    /// Removes the route with this key, if there is one.
    pub fn remove(&mut self, key: &str) {
        if let Some((key, namespace)) = self.namespaces.remove_entry(key) {
            self.staging.batch(&namespace).insert(key, None);
        }
    }

    /// Whether changes are held back.
    pub fn is_busy(&self) -> bool {
        self.staging.is_busy()
    }

    /// Compiles a slice for each namespace, and returns the changes that are ready. Expressions of the
    /// `served` routes are reused.
    pub fn advance(&mut self, served: &HashMap<String, CompiledRoute>) -> Changes {
        let slice = if self.has_started {
            Pattern::SLICE
        } else {
            usize::MAX
        };
        self.has_started = true;
        let ready = self.staging.advance(|changes| compile(changes, served, slice));
        ready.into_iter().flatten().collect()
    }
}

/// Compiles expressions up to the cost of `slice`, and returns whether all are compiled.
fn compile(changes: &mut Changes, served: &HashMap<String, CompiledRoute>, mut slice: usize) -> bool {
    for (key, change) in changes {
        let Some(CompiledRoute { route, patterns }) = change else {
            continue;
        };
        for text in expressions(route) {
            if patterns.contains_key(text) {
                continue;
            }
            let pattern = match served.get(key).and_then(|old| old.patterns.get(text)) {
                Some(known) => known.clone(),
                None if slice == 0 => return false,
                None => {
                    slice = slice.saturating_sub(Pattern::cost(text));
                    Pattern::whole(text).ok()
                }
            };
            patterns.insert(text.clone(), pattern);
        }
    }
    true
}

fn expressions(route: &Route) -> impl Iterator<Item = &String> {
    let matches = route.rules.iter().flat_map(|rule| &rule.matches);
    let texts = matches.flat_map(|one| {
        let fields = one.headers.iter().chain(&one.query);
        one.path.iter().chain(fields.map(|(_, text)| text))
    });
    texts.filter_map(|text| match text {
        Text::Pattern(text) => Some(text),
        Text::Exact(_) | Text::Prefix(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use skiff_protocol::gateway::{Match, Rule};

    use super::*;

    fn route(owner: &str, expressions: usize) -> Route {
        let one = |number| Match {
            path: Some(Text::Pattern(format!("/{number}a{{9}}"))),
            ..Match::default()
        };
        let rule = Rule {
            matches: (0..expressions).map(one).collect(),
            ..Rule::default()
        };
        Route {
            kind: "HTTPRoute".into(),
            owner: owner.into(),
            uid: String::new(),
            created: String::new(),
            attachments: Vec::new(),
            rules: vec![rule],
        }
    }

    #[test]
    fn only_the_changes_of_a_namespace_wait_for_its_new_expressions() {
        let mut compiler = Compiler::default();
        let mut served = HashMap::new();
        let mut advance = |compiler: &mut Compiler| {
            let changes = compiler.advance(&served);
            let mut keys = Vec::from_iter(changes.keys().cloned());
            keys.sort();
            served.extend(changes.into_iter().filter_map(|(key, route)| Some((key, route?))));
            keys
        };
        compiler.set("old".into(), route("red/old", 100));
        assert_eq!(advance(&mut compiler), ["old"], "at the start");
        compiler.set("old".into(), route("red/old", 101));
        assert_eq!(advance(&mut compiler), ["old"], "with one new expression");

        compiler.remove("old");
        compiler.set("new".into(), route("red/new", 100));
        for _ in 0..10 {
            compiler.set("blue".into(), route("blue/web", 2));
            assert_eq!(advance(&mut compiler), ["blue"]);
        }
        let mut rest = Vec::new();
        while compiler.is_busy() {
            rest.extend(advance(&mut compiler));
        }
        assert_eq!(rest, ["new", "old"]);
        assert_eq!(served["new"].patterns.values().flatten().count(), 100);
    }
}

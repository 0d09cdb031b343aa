//! The variables of a container. Its service links may be tens of thousands, so they are copied once, into
//! the environment of the process, and indexed only if a name is looked up among them.

use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, HashMap},
};

use k8s_openapi::api::core::v1::Container;
use skiff_pod_spec::expand::expand;
use skiff_traffic::ServiceLinks;

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Ordered variables: a later value replaces an earlier one in its place.
#[derive(Debug, Default)]
struct Ordered {
    list: Vec<(String, String)>,
    /// The position of each name in the list.
    positions: HashMap<String, usize>,
}

impl Ordered {
    fn set(&mut self, name: &str, value: String) {
        match self.positions.get(name) {
            Some(at) => self.list[*at].1 = value,
            None => {
                self.positions.insert(name.to_owned(), self.list.len());
                self.list.push((name.to_owned(), value));
            }
        }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.positions.get(name).map(|at| self.list[*at].1.as_str())
    }
}

/// The variables that a pod gives to a container, and that `$(NAME)` expands to. The image's are not among
/// them.
#[derive(Debug)]
pub(crate) struct Variables<'a> {
    own: Ordered,
    links: &'a ServiceLinks,
    links_by_name: OnceCell<HashMap<&'a str, &'a str>>,
}

impl<'a> Variables<'a> {
    pub fn new(links: &'a ServiceLinks) -> Self {
        Self {
            own: Ordered::default(),
            links,
            links_by_name: OnceCell::new(),
        }
    }

    /// Sets a variable, which overrides a link.
    pub fn set(&mut self, name: &str, value: String) {
        self.own.set(name, value);
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.own.get(name).or_else(|| {
            let links = self.links_by_name.get_or_init(|| self.links.iter().collect());
            links.get(name).copied()
        })
    }

    /// Returns the variables that the container's `subPathExpr`s refer to.
    pub fn for_sub_paths(&self, container: &Container) -> Vec<(String, String)> {
        let named = RefCell::new(BTreeMap::new());
        let mounts = container.volume_mounts.iter().flatten();
        for text in mounts.filter_map(|mount| mount.sub_path_expr.as_deref()) {
            expand(text, |name| {
                named.borrow_mut().insert(name.to_owned(), self.get(name)?);
                Some(String::new())
            });
        }
        let named = named.into_inner().into_iter();
        named.map(|(name, value)| (name, value.to_owned())).collect()
    }

    /// Returns the links that no variable overrides.
    pub(super) fn links(&self) -> impl Iterator<Item = (&str, &str)> {
        self.links.iter().filter(|(name, _)| self.own.get(name).is_none())
    }

    /// Returns the environment of the process: the image's variables, overridden by these. `PATH` and the
    /// `defaults`, which are not named like links, are added if both lack them.
    pub fn for_process(&self, image: &[String], defaults: &[(&str, &str)]) -> Vec<String> {
        let entry = |name: &str, value: &str| [name, "=", value].concat();
        let mut all = Ordered::default();
        for (name, value) in image.iter().filter_map(|variable| variable.split_once('=')) {
            all.set(name, value.to_owned());
        }
        for (name, value) in &self.own.list {
            all.set(name, value.clone());
        }
        for (name, value) in [("PATH", DEFAULT_PATH)].iter().chain(defaults) {
            if all.get(name).is_none() {
                all.set(name, (*value).to_owned());
            }
        }
        let mut links = Vec::new();
        for (name, value) in self.links() {
            if all.get(name).is_some() {
                all.set(name, value.to_owned());
            } else {
                links.push(entry(name, value));
            }
        }
        // The links come last, because getenv(3) searches from the start.
        let others = all.list.iter().map(|(name, value)| entry(name, value));
        others.chain(links).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::links, *};

    #[test]
    fn sub_paths_get_only_the_variables_that_they_name() {
        let links = links();
        let mut given = Variables::new(&links);
        given.set("A", "1".into());
        given.set("B", "2".into());
        let mount = serde_json::json!({"name": "v", "mountPath": "/v", "subPathExpr": "$(A)/$$(B)/$(C)/$(S_SERVICE_PORT)/$(A)"});
        let container = serde_json::json!({"name": "c", "volumeMounts": [mount]});
        let expected =
            [("A", "1"), ("S_SERVICE_PORT", "80")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(
            given.for_sub_paths(&serde_json::from_value(container).unwrap()),
            expected
        );
    }

    #[test]
    fn the_image_gives_way_to_links_and_both_to_the_pod() {
        let links = links();
        let mut given = Variables::new(&links);
        given.set("A", "3".into());
        given.set("S_PORT", "own".into());
        let image = ["A=1", "B=2", "S_SERVICE_HOST=image", "S_PORT=image"].map(String::from);
        let env = given.for_process(&image, &[("B", "default"), ("HOME", "/")]);
        let path = &format!("PATH={DEFAULT_PATH}");
        assert_eq!(
            env[..6],
            [
                "A=3",
                "B=2",
                "S_SERVICE_HOST=10.0.0.1",
                "S_PORT=own",
                path,
                "HOME=/"
            ]
        );
        assert_eq!((env[6].as_str(), env.len()), ("S_SERVICE_PORT=80", 11));
        assert!(given.links_by_name.get().is_none(), "no name was looked up");
    }
}

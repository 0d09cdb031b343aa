//! Page URLs. Everything that selects what a page shows is in its URL, so every view can be linked.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use url::form_urlencoded;

use crate::api::{Resource, escape, url};

/// Stands for the core group, and for the namespace of a cluster-scoped object. Neither can have this name.
const NONE: &str = "-";

/// One object. The namespace of a cluster-scoped object is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub resource: Resource,
    pub namespace: String,
    pub name: String,
}

impl Target {
    pub fn api_path(&self) -> String {
        self.resource.object(&self.namespace, &self.name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Page {
    Overview,
    Map,
    Workloads,
    Events,
    Kinds,
    Search,
    Releases,
    Release { namespace: String, name: String },
    List(Resource),
    Object(Target),
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Route {
    pub page: Page,
    pub path: String,
    query: BTreeMap<String, String>,
}

impl Route {
    /// Parses a path with an optional query.
    pub fn parse(url: &str) -> Self {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let decoded: Vec<_> = path
            .split('/')
            .map(|part| percent_decode_str(part).decode_utf8_lossy())
            .collect();
        let parts: Vec<&str> = decoded
            .iter()
            .map(|part| &**part)
            .filter(|part| !part.is_empty())
            .collect();
        let optional = |part: &str| {
            if part == NONE {
                String::new()
            } else {
                part.to_owned()
            }
        };
        let resource =
            |group, version, plural| Resource::new(&format!("{}/{version}", optional(group)), plural);
        let page = match parts[..] {
            _ if parts
                .iter()
                .any(|part| part.contains('/') || matches!(*part, "." | "..")) =>
            {
                Page::Unknown
            }
            [] => Page::Overview,
            ["map"] => Page::Map,
            ["workloads"] => Page::Workloads,
            ["events"] => Page::Events,
            ["search"] => Page::Search,
            ["helm"] => Page::Releases,
            ["helm", namespace, name] => Page::Release {
                namespace: namespace.into(),
                name: name.into(),
            },
            ["r"] => Page::Kinds,
            ["r", group, version, plural] => Page::List(resource(group, version, plural)),
            ["r", group, version, plural, namespace, name] => Page::Object(Target {
                resource: resource(group, version, plural),
                namespace: optional(namespace),
                name: name.to_owned(),
            }),
            _ => Page::Unknown,
        };
        Self {
            page,
            path: format!("/{}", path.trim_start_matches(['/', '\\'])),
            query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
        }
    }

    /// Returns a query parameter, empty if it is absent.
    pub fn get(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// Returns this URL with one parameter set, or removed by an empty value. Paging starts over.
    pub fn with(&self, name: &str, value: &str) -> String {
        let kept = self
            .query
            .iter()
            .filter(|(key, _)| *key != name && *key != "page");
        url(
            &self.path,
            kept.map(|(key, value)| (key.as_str(), value.as_str()))
                .chain([(name, value)]),
        )
    }

    /// Returns the URL of another tab of this page. The search and the order are those of one tab.
    pub fn with_tab(&self, tab: &str) -> String {
        url(&self.path, [("ns", self.get("ns")), ("tab", tab)])
    }

    /// Returns the URL of another page with the same namespace filter.
    pub fn to(&self, path: &str) -> String {
        url(path, [("ns", self.get("ns"))])
    }
}

fn segment(text: &str) -> String {
    escape(if text.is_empty() { NONE } else { text })
}

pub fn list_path(resource: &Resource) -> String {
    format!(
        "/r/{}/{}/{}",
        segment(&resource.group),
        escape(&resource.version),
        escape(&resource.plural)
    )
}

pub fn object_path(resource: &Resource, namespace: &str, name: &str) -> String {
    format!("{}/{}/{}", list_path(resource), segment(namespace), escape(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::NODES;

    #[test]
    fn an_odd_name_survives_its_link_and_stays_one_api_segment() {
        let Page::Object(target) = Route::parse(&object_path(&NODES, "", "a:b?c#d")).page else {
            panic!("not an object");
        };
        assert_eq!(target.api_path(), "/api/v1/nodes/a%3Ab%3Fc%23d");
        assert_eq!(Route::parse("/r/-/v1/nodes/-/a%2Fproxy").page, Page::Unknown);
        assert_eq!(Route::parse("/r/-/v1/nodes/-/%2E%2E").page, Page::Unknown);
    }

    #[test]
    fn links_keep_the_filter_and_stay_on_this_origin() {
        let route = Route::parse("//map?ns=a&q=x+y&page=3");
        assert_eq!(route.with("sort", "1"), "/map?ns=a&q=x+y&sort=1");
        assert_eq!(route.to("/events"), "/events?ns=a");
    }
}

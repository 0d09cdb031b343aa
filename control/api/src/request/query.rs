//! Query parameters and the options in them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode};

use crate::status::Status;

const MATCH: &str = "resourceVersionMatch";

/// Decoded query parameters, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Splits and decodes `a=b&c=d`.
    pub fn parse(query: &str) -> Self {
        Self(
            url::form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// The first value of a parameter, if it is there and not empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(k, v)| k == key && !v.is_empty())
            .map(|(_, v)| v.as_str())
    }

    /// All values of a parameter.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(k, _)| k == key)
            .map(|(_, v)| v.as_str())
    }

    /// Returns a boolean parameter, if present. Anything but `0` and `false`, in any case, is true. Source:
    /// `Convert_Slice_string_To_bool` in Kubernetes; the Python client sends `False`.
    pub fn choice(&self, key: &str) -> Option<bool> {
        let (_, value) = self.0.iter().find(|(k, _)| k == key)?;
        Some(value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// Whether a boolean parameter is present and true.
    pub fn flag(&self, key: &str) -> bool {
        self.choice(key).unwrap_or_default()
    }

    /// Parses a numeric parameter.
    ///
    /// # Errors
    /// 400 when it is not one.
    pub fn number<T: std::str::FromStr>(&self, key: &str) -> Result<Option<T>, Status> {
        self.get(key)
            .map(|text| {
                text.parse()
                    .map_err(|_| Status::bad_request(format!("invalid value {text:?} for parameter {key}")))
            })
            .transpose()
    }
}

/// Escapes a text for a path segment, a query value or a header name.
pub fn percent_encode(text: &str) -> PercentEncode<'_> {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    percent_encoding::utf8_percent_encode(text, ESCAPED)
}

/// Decodes escapes such as `%41`. Invalid escapes stay unchanged.
pub fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

/// How unknown and duplicate fields are treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// The fields are dropped silently.
    Ignore,
    /// The fields are dropped, each with a `Warning` header.
    #[default]
    Warn,
    /// Refused.
    Strict,
}

impl FieldValidation {
    /// Parses the query parameter.
    pub fn from_query(query: &Query) -> Result<Self, Status> {
        match query.get("fieldValidation") {
            None | Some("Warn") => Ok(Self::Warn),
            Some("Ignore") => Ok(Self::Ignore),
            Some("Strict") => Ok(Self::Strict),
            Some(other) => Err(Status::unsupported_option(
                "CreateOptions",
                "fieldValidation",
                &format!("\"{other}\""),
                &["Ignore", "Strict", "Warn"],
            )),
        }
    }
}

/// `dryRun=All`. `options` is the kind that the parameters of the verb make up.
///
/// # Errors
/// 422 for any other value.
pub fn dry_run(query: &Query, options: &str) -> Result<bool, Status> {
    dry_run_of(query.all("dryRun"), options)
}

/// Returns whether there is any `dryRun` value, and refuses all but `All`.
pub(crate) fn dry_run_of<'a>(values: impl Iterator<Item = &'a str>, options: &str) -> Result<bool, Status> {
    let mut values = values.peekable();
    let is_asked = values.peek().is_some();
    match values.find(|value| *value != "All") {
        None => Ok(is_asked),
        Some(other) => {
            let value = format!("[{other:?}]");
            Err(Status::unsupported_option(options, "dryRun", &value, &["All"]))
        }
    }
}

/// The options of get, list and watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// `labelSelector` as sent.
    pub label_selector: String,
    /// `fieldSelector` as sent.
    pub field_selector: String,
    /// `resourceVersion`; `None`: not given.
    pub resource_version: Option<u64>,
    /// `resourceVersionMatch`.
    pub version_match: Option<VersionMatch>,
    /// `limit`; 0: none.
    pub limit: usize,
    /// `continue`.
    pub continue_token: Option<String>,
    /// `timeoutSeconds`.
    pub timeout_seconds: Option<u64>,
    /// `allowWatchBookmarks`.
    pub bookmarks: bool,
    /// `sendInitialEvents`; `None`: not given.
    pub send_initial_events: Option<bool>,
}

/// `resourceVersionMatch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionMatch {
    /// Data at least as new.
    NotOlderThan,
    /// Data exactly as it was.
    Exact,
}

impl ListOptions {
    fn parse(query: &Query) -> Result<Self, Status> {
        let resource_version = parse_version(query.get("resourceVersion"))?;
        let version_match = match query.get(MATCH) {
            None => None,
            Some("NotOlderThan") => Some(VersionMatch::NotOlderThan),
            Some("Exact") => Some(VersionMatch::Exact),
            Some(other) => return unsupported_match(other, &["Exact", "NotOlderThan", ""]),
        };
        Ok(Self {
            label_selector: query.get("labelSelector").unwrap_or_default().to_owned(),
            field_selector: query.get("fieldSelector").unwrap_or_default().to_owned(),
            resource_version,
            version_match,
            limit: query.number::<i64>("limit")?.unwrap_or(0).max(0) as usize,
            continue_token: query.get("continue").map(str::to_owned),
            timeout_seconds: query.number("timeoutSeconds")?,
            bookmarks: query.flag("allowWatchBookmarks"),
            send_initial_events: query.choice("sendInitialEvents"),
        })
    }

    /// Parses the query parameters of a watch.
    ///
    /// # Errors
    /// 400 for malformed values, 422 for invalid combinations.
    pub fn for_watch(query: &Query) -> Result<Self, Status> {
        let options = Self::parse(query)?;
        match (options.send_initial_events, options.version_match) {
            (Some(_), Some(VersionMatch::NotOlderThan)) | (None, None) => Ok(options),
            (Some(_), None) => forbidden(
                MATCH,
                "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
            ),
            (Some(_), Some(VersionMatch::Exact)) => unsupported_match("Exact", &["NotOlderThan"]),
            (None, Some(_)) => forbidden(
                MATCH,
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            ),
        }
    }

    /// Parses the query parameters of a list.
    ///
    /// # Errors
    /// 400 for malformed values, 422 for invalid combinations.
    pub fn for_list(query: &Query) -> Result<Self, Status> {
        let options = Self::parse(query)?;
        if options.send_initial_events.is_some() {
            return forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list");
        }
        if options.version_match.is_some() {
            if options.resource_version.is_none() {
                return forbidden(
                    MATCH,
                    "resourceVersionMatch is forbidden unless resourceVersion is provided",
                );
            }
            if options.continue_token.is_some() {
                return forbidden(
                    MATCH,
                    "resourceVersionMatch is forbidden when continue is provided",
                );
            }
            if options.version_match == Some(VersionMatch::Exact) && options.resource_version == Some(0) {
                return forbidden(
                    MATCH,
                    "resourceVersionMatch \"Exact\" is forbidden for resourceVersion \"0\"",
                );
            }
        }
        if options.continue_token.is_some() && options.resource_version.is_some_and(|v| v != 0) {
            return Err(Status::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        Ok(options)
    }
}

fn forbidden<T>(field: &str, why: &str) -> Result<T, Status> {
    let message = format!("Forbidden: {why}");
    Err(Status::invalid_option(
        "ListOptions",
        "FieldValueForbidden",
        field,
        message,
    ))
}

fn unsupported_match<T>(value: &str, supported: &[&str]) -> Result<T, Status> {
    let value = format!("\"{value}\"");
    Err(Status::unsupported_option(
        "ListOptions",
        MATCH,
        &value,
        supported,
    ))
}

/// A resourceVersion; `None` when empty.
///
/// # Errors
/// 400 when it is not a number.
pub fn parse_version(text: Option<&str>) -> Result<Option<u64>, Status> {
    text.map(|text| {
        text.parse().map_err(|_| {
            Status::unclassified(format!("resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"))
        })
    })
    .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded() {
        let query = Query::parse("labelSelector=app%3Dweb%2Ctier+in+%28a%29&command=ls&command=-l&watch");
        assert_eq!(query.get("labelSelector"), Some("app=web,tier in (a)"));
        assert_eq!(query.all("command").collect::<Vec<_>>(), ["ls", "-l"]);
        assert!(query.flag("watch"));
    }

    #[test]
    fn booleans_are_read_however_they_are_written() {
        for (text, meant) in [
            ("watch", Some(true)),
            ("watch=True", Some(true)),
            ("watch=1", Some(true)),
            ("watch=0", Some(false)),
            ("watch=false", Some(false)),
            ("watch=False", Some(false)),
            ("other=true", None),
        ] {
            let query = Query::parse(text);
            assert_eq!(query.choice("watch"), meant, "{text}");
            assert_eq!(query.flag("watch"), meant == Some(true), "{text}");
        }
    }

    #[test]
    fn initial_events_need_not_older_than() {
        let watch = |q: &str| ListOptions::for_watch(&Query::parse(q));
        let list = |q: &str| ListOptions::for_list(&Query::parse(q));
        assert!(watch("sendInitialEvents=true&resourceVersionMatch=NotOlderThan").is_ok());
        assert_eq!(watch("sendInitialEvents=true").unwrap_err().code, 422);
        let exact = watch("sendInitialEvents=true&resourceVersionMatch=Exact");
        assert_eq!(exact.unwrap_err().code, 422);
        assert_eq!(list("resourceVersionMatch=Exact").unwrap_err().code, 422);
        assert_eq!(list("continue=x&resourceVersion=5").unwrap_err().code, 400);
    }
}

//! One complete diagnosis as text, for `skiff why`.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{Conclusion, Report, Subject, diagnose_namespace, diagnose_object};
use crate::{
    api::{Api, Failure, NAMESPACES, Resource, url},
    cache::Cache,
    object::{Object as _, name_selector},
};

const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a diagnosis waits for evidence that could only add a note, such as a log on a node that has just
/// failed.
const NOTES_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of [`diagnose`].
pub struct Diagnosis {
    /// The lines of text, which may contain any characters from the cluster, including line breaks.
    pub lines: Vec<String>,
    /// Whether a problem was found.
    pub has_problems: bool,
    /// Whether all evidence could be read.
    pub is_complete: bool,
}

/// Why there is no diagnosis.
#[derive(Debug, thiserror::Error)]
pub enum DiagnosisError {
    /// A request failed.
    #[error(transparent)]
    Api(#[from] Failure),
    /// The cluster serves no kind of this name.
    #[error("the cluster has no kind {0:?}; see `kubectl api-resources`")]
    UnknownKind(String),
    /// The name exists in several namespaces.
    #[error("{0} exists in {1} namespaces; choose one with --namespace")]
    NotUnique(String, usize),
}

/// Diagnoses an object, given by kind and name, or else the whole namespace. An empty namespace stands for
/// all.
///
/// # Errors
/// Fails if the cluster cannot be reached or the object cannot be read.
pub async fn diagnose(
    cache: &Cache,
    namespace: &str,
    object: Option<(&str, &str)>,
) -> Result<Diagnosis, DiagnosisError> {
    let kinds = settle(cache, || cache.kinds(), |kinds, _| kinds.is_loading()).await;
    if let Some(failure) = kinds.failure {
        return Err(failure.into());
    }
    if let Some((word, name)) = object {
        let kind = kinds
            .data
            .resolve(word)
            .ok_or_else(|| DiagnosisError::UnknownKind(word.into()))?;
        let object = match namespace {
            _ if !kind.is_namespaced => cache.api.get(&kind.resource.object("", name)).await?,
            "" => find_anywhere(&cache.api, &kind.resource, name).await?,
            _ => cache.api.get(&kind.resource.object(namespace, name)).await?,
        };
        let root = Subject {
            resource: kind.resource.clone(),
            kind: kind.name.clone(),
            object: Arc::new(object),
        };
        let report = settle(cache, || diagnose_object(cache, &root), is_unfinished).await;
        return Ok(describe(report, &format!("with {}", root.title(0))));
    }
    // The namespace must exist, because a misspelt one would look healthy.
    if !namespace.is_empty()
        && let Err(missing @ Failure::NotFound(_)) = cache.api.get(&NAMESPACES.object("", namespace)).await
    {
        return Err(missing.into());
    }
    let report = settle(cache, || diagnose_namespace(cache, namespace), is_unfinished).await;
    Ok(match namespace {
        "" => describe(report, "in any namespace"),
        _ => describe(report, &format!("in namespace {namespace}")),
    })
}

async fn find_anywhere(
    api: &Api,
    resource: &Resource,
    name: &str,
) -> Result<serde_json::Value, DiagnosisError> {
    let selector = name_selector(name);
    let path = url(&resource.collection(""), [("fieldSelector", &*selector)]);
    let list = api.get(&path).await?;
    let title = format!("{} {name:?}", resource.plural);
    match list.items("items") {
        [] => Err(Failure::NotFound(format!("{title} not found")).into()),
        [object] => Ok(object.clone()),
        several => Err(DiagnosisError::NotUnique(title, several.len())),
    }
}

fn is_unfinished(report: &Report, waited: Duration) -> bool {
    report.is_loading() || report.awaits_notes && waited < NOTES_TIMEOUT
}

/// Calls `read` until its result is complete or [`TIMEOUT`] has passed. `is_loading` also gets the time that
/// has passed.
async fn settle<T>(cache: &Cache, read: impl Fn() -> T, is_loading: impl Fn(&T, Duration) -> bool) -> T {
    let mut changes = cache.changes();
    let started = Instant::now();
    loop {
        let result = read();
        if !is_loading(&result, started.elapsed()) || started.elapsed() > TIMEOUT {
            return result;
        }
        // The wait is short because a feed stops unless it is read.
        let _ = tokio::time::timeout(Duration::from_secs(1), changes.changed()).await;
    }
}

fn describe(mut report: Report, scope: &str) -> Diagnosis {
    let mut lines = Vec::new();
    lines.extend(match report.conclusion() {
        Conclusion::Problems => None,
        Conclusion::Incomplete => Some(format!(
            "The diagnosis is incomplete. It found no problem {scope}."
        )),
        Conclusion::Warnings => Some(format!("There are warnings, but no failures {scope}.")),
        Conclusion::Healthy => Some(format!("No problems found {scope}.")),
    });
    for problem in &report.problems {
        let title = problem.subject.title(problem.others);
        lines.push(format!("{title}: {}", problem.reason));
        lines.push(format!("  {}", problem.why));
        if let Some(line) = &problem.last_log_line {
            lines.push(format!("  Last log line: {line}"));
        }
        lines.extend(problem.related.iter().map(|finding| format!("  Also: {finding}")));
        lines.push(format!("  Try: {}", problem.remedy));
    }
    lines.extend(report.notes.iter().map(|note| note.text.to_string()));
    report
        .unchecked
        .extend(report.loading.iter().map(|what| format!("{what} (timed out)")));
    if !report.unchecked.is_empty() {
        lines.push(format!("Not checked: {}.", report.unchecked.join(", ")));
    }
    Diagnosis {
        lines,
        has_problems: !report.problems.is_empty(),
        is_complete: report.unchecked.is_empty(),
    }
}

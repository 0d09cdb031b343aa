//! `/livez`, `/readyz`, `/healthz`, each with `?verbose`, `?exclude=` and one path per check, and
//! `/metrics/slis`, which has the same checks as metrics.

use bytes::Bytes;
use http::{HeaderMap, Response};

use crate::{
    app::App,
    request::{below, query::Query},
    response::{self, Body},
};

const ROOTS: [&str; 3] = ["/livez", "/readyz", "/healthz"];

pub(crate) fn is_health(path: &str) -> bool {
    ROOTS.iter().any(|root| below(path, root).is_some())
}

/// A health check's name and its failure, if any.
type Check = (&'static str, Option<String>);

fn check(name: &'static str, holds: bool, otherwise: &str) -> Check {
    (name, (!holds).then(|| otherwise.to_owned()))
}

fn checks(app: &App, root: &str) -> Vec<Check> {
    let mut checks = vec![("ping", None)];
    // A member without a leader, or whose disk is full, is alive: killing it would not help.
    if root != "livez" {
        let store = app.registry.store();
        let has_leader = store.leadership().borrow().leader.is_some();
        // Monitoring asks for the check of the store under the name that it has in Kubernetes.
        checks.push(check("etcd", has_leader, "no leader is known"));
        // The failed `disk` check sends clients that need to write to other members, which may still be
        // writable.
        checks.push(("disk", store.write_error()));
        checks.push(check(
            "poststarthook/bootstrap",
            *app.ready.borrow(),
            "not finished",
        ));
    }
    if root == "readyz" {
        checks.push(check(
            "shutdown",
            !app.stop.is_cancelled(),
            "process is shutting down",
        ));
    }
    checks
}

/// Returns the current result of every check, in Prometheus' text format.
pub(crate) fn metrics(app: &App) -> String {
    let mut out = "# HELP kubernetes_healthcheck Whether a health check passes.\n\
                   # TYPE kubernetes_healthcheck gauge\n"
        .to_owned();
    for root in ROOTS.map(|root| &root[1..]) {
        for (name, failure) in checks(app, root) {
            let value = u8::from(failure.is_none());
            out += &format!("kubernetes_healthcheck{{name=\"{name}\",type=\"{root}\"}} {value}\n");
        }
    }
    out
}

pub(crate) fn answer(app: &App, path: &str, query: &Query, headers: &HeaderMap) -> Response<Body> {
    let (root, one) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
    let checks = checks(app, root);
    let text = |code, text: String| {
        response::with_type(code, Bytes::from(text), "text/plain; charset=utf-8", headers)
    };
    if !one.is_empty() {
        return match checks.iter().find(|(name, _)| *name == one) {
            Some((_, None)) => text(200, "ok".into()),
            Some((_, Some(reason))) => text(500, format!("internal server error: {reason}")),
            None => text(404, "404 page not found\n".into()),
        };
    }
    let excluded: Vec<&str> = query.all("exclude").collect();
    let mut out = String::new();
    let mut healthy = true;
    for (name, failure) in &checks {
        match failure {
            _ if excluded.contains(name) => out.push_str(&format!("[+]{name} excluded: ok\n")),
            None => out.push_str(&format!("[+]{name} ok\n")),
            Some(reason) => {
                healthy = false;
                out.push_str(&format!("[-]{name} failed: {reason}\n"));
            }
        }
    }
    match (healthy, query.flag("verbose")) {
        (true, false) => text(200, "ok".into()),
        (true, true) => text(200, format!("{out}{root} check passed\n")),
        (false, _) => text(500, format!("{out}{root} check failed\n")),
    }
}

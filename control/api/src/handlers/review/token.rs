//! TokenReview and TokenRequest (`serviceaccounts/{name}/token`).

use serde_json::{Value, json};
use skiff_auth::{Attributes, User, token};
use skiff_objects::PodFacts as _;
use skiff_resources::value::{entries, list};

use crate::{
    app::App,
    registry::{Registry, Target, meta},
    status::{Status, invalid_value},
};

/// Kubernetes' limits and default.
const MIN_SECONDS: i64 = 600;
pub(crate) const DEFAULT_SECONDS: i64 = 3600;
const MAX_SECONDS: i64 = 1 << 32;
/// The lifetime that the automatically mounted token asks for. It marks a token for [`EXTENDED`].
const MOUNTED: i64 = 3607;
/// For programs that read their token only once. It still ends with its pod.
const EXTENDED: i64 = 365 * 24 * 3600;

pub(super) fn strings(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items.filter_map(|v| v.as_str().map(str::to_owned)).collect()
}

/// The status of a TokenReview.
///
/// # Errors
/// 400 without a token.
pub(super) async fn review(app: &App, spec: &Value) -> Result<Value, Status> {
    let token = meta::text(spec, "token");
    if token.is_empty() {
        return Err(Status::bad_request(
            "token is required for TokenReview in authentication",
        ));
    }
    let tokens = app.registry.tokens();
    let mut own = tokens.audiences().to_vec();
    let (user, audiences) = match app.tokens.verify(&app.registry, token.as_bytes()).await {
        Ok(verified) => {
            own = tokens.api_audiences(&verified).cloned().collect();
            (User::clone(&verified.user), verified.audiences.clone())
        }
        Err(_) => match app.verify_id_token(token.as_bytes()).await {
            // An ID token is for this API server, whatever its client id.
            Some(Ok(user)) => (user, own.clone()),
            Some(Err(why)) => {
                return Ok(json!({"user": {}, "error": format!("invalid bearer token: oidc: {why}")}));
            }
            None => return Ok(json!({"user": {}, "error": "invalid bearer token"})),
        },
    };
    let mut wanted = strings(&spec["audiences"]);
    if wanted.is_empty() {
        wanted = own;
    }
    wanted.retain(|a| audiences.contains(a));
    if wanted.is_empty() {
        let error = format!("token audiences {audiences:?} is invalid for the target audiences");
        return Ok(json!({"user": {}, "error": error}));
    }
    Ok(json!({"authenticated": true, "user": user, "audiences": wanted}))
}

/// Answers a TokenRequest for a service account.
pub(crate) fn request(
    registry: &Registry,
    user: &User,
    target: &Target<'_>,
    mut object: Value,
) -> Result<Value, Status> {
    let account = registry
        .try_peek("", "serviceaccounts", target.namespace, target.name)?
        .ok_or_else(|| Status::not_found(target.resource, target.name))?;
    let spec = &object["spec"];
    let invalid = |field: &str, detail: String| {
        let error = invalid_value(field, detail);
        Status::invalid_kind("authentication.k8s.io", "TokenRequest", target.name, &[error])
    };
    if !["", target.name].contains(&meta::name(&object)) {
        return Err(invalid(
            "metadata.name",
            format!(
                "{:?}: must match the service account name if specified",
                meta::name(&object)
            ),
        ));
    }
    check_uid(&object, &account)?;
    let seconds = spec["expirationSeconds"].as_i64().unwrap_or(DEFAULT_SECONDS);
    if seconds < MIN_SECONDS {
        let message = format!("{seconds}: may not specify a duration less than 10 minutes");
        return Err(invalid("spec.expirationSeconds", message));
    }
    if seconds > MAX_SECONDS {
        let message = format!("{seconds}: may not specify a duration larger than 2^32 seconds");
        return Err(invalid("spec.expirationSeconds", message));
    }
    if entries(spec, "attestations").next().is_some() {
        let message = "attestations may only be specified with a webhook bound object reference";
        return Err(invalid("spec.attestations", message.to_owned()));
    }
    let mut request = token::Request {
        namespace: target.namespace.to_owned(),
        service_account: target.name.to_owned(),
        service_account_uid: meta::uid(&account).to_owned(),
        audiences: strings(&spec["audiences"]),
        expiration_seconds: seconds,
        ..token::Request::default()
    };
    bind(registry, user, target, &spec["boundObjectRef"], &mut request)?;
    let is_for_this_server = request
        .audiences
        .iter()
        .all(|audience| registry.tokens().audiences().contains(audience));
    if seconds == MOUNTED && request.pod.is_some() && is_for_this_server {
        request.expiration_seconds = EXTENDED;
    }
    let now = meta::now();
    let (token, _) = registry.tokens().issue(&request, now).map_err(Status::internal)?;
    // The node renews the token by the lifetime that it asked for.
    let expires = now + seconds;
    object["apiVersion"] = json!("authentication.k8s.io/v1");
    object["kind"] = json!("TokenRequest");
    let metadata = meta::metadata(&mut object);
    metadata.insert("name".into(), json!(target.name));
    metadata.insert("uid".into(), json!(meta::uid(&account)));
    metadata.insert("namespace".into(), json!(target.namespace));
    metadata.insert("creationTimestamp".into(), json!(meta::rfc3339(meta::now())));
    object["spec"]["expirationSeconds"] = json!(seconds);
    if request.audiences.is_empty() {
        object["spec"]["audiences"] = json!(registry.tokens().audiences());
    }
    meta::child(&mut object, "spec")
        .entry("boundObjectRef")
        .or_insert(Value::Null);
    object["status"] = json!({"token": token, "expirationTimestamp": meta::rfc3339(expires)});
    Ok(object)
}

/// Refuses a request that was meant for an earlier service account of the same name.
fn check_uid(request: &Value, account: &Value) -> Result<(), Status> {
    let wanted = meta::uid(request);
    let actual = meta::uid(account);
    let name = meta::name(account);
    if wanted.is_empty() || wanted == actual {
        return Ok(());
    }
    let message = format!(
        "Operation cannot be fulfilled on TokenRequest.authentication.k8s.io \"{name}\": the UID in the token request ({wanted}) \
         does not match the UID of the service account ({actual})"
    );
    Err(Status::conflicting(message).about(name, "authentication.k8s.io", "TokenRequest"))
}

/// Lets a node get a token only for an audience that the pod projects, that one of its CSI drivers asks for,
/// or that RBAC grants the node (Kubernetes, `ServiceAccountNodeAudienceRestriction`).
fn check_audiences(
    registry: &Registry,
    user: &User,
    target: &Target<'_>,
    pod: &Value,
    audiences: &[String],
) -> Result<(), Status> {
    let refuse = |why: &str| Err(Status::forbidden(target.resource, target.name, why));
    let issuer = registry.tokens().issuer();
    let audience = match audiences {
        [] => issuer,
        [one] => one.as_str(),
        _ => return refuse("node may only request 0 or 1 audiences"),
    };
    let sources = list(pod, "spec.volumes")
        .iter()
        .flat_map(|volume| list(volume, "projected.sources"));
    let mut tokens = sources.filter_map(|source| source.get("serviceAccountToken"));
    let has_audience = |token: &Value| match meta::text(token, "audience") {
        "" => registry.tokens().audiences().iter().any(|own| own == audience),
        named => audience == named,
    };
    let is_needed = tokens.any(has_audience) || registry.csi_token_requests(pod).iter().any(has_audience);
    let what = Attributes {
        verb: "request-serviceaccounts-token-audience",
        resource: audience,
        namespace: target.namespace,
        name: target.name,
        ..Attributes::default()
    };
    if is_needed || registry.authorize(user, &what).is_allowed() {
        return Ok(());
    }
    refuse(&format!("audience {audience:?} not found in pod spec volume"))
}

/// Binds a token to a pod, secret or node, so that it ends with it.
fn bind(
    registry: &Registry,
    user: &User,
    target: &Target<'_>,
    reference: &Value,
    request: &mut token::Request,
) -> Result<(), Status> {
    let kind = meta::text(reference, "kind");
    let name = meta::text(reference, "name");
    let uid = meta::text(reference, "uid");
    let refuse = |why: &str| Status::forbidden(target.resource, target.name, why);
    if let Some(node) = user.node()
        && kind != "Pod"
    {
        return Err(refuse(&format!("node {node} requested token not bound to a pod")));
    }
    if user.node().is_some() && uid.is_empty() {
        return Err(refuse("node requested token with a pod binding without a uid"));
    }
    let find = |plural: &str, namespace: &str| {
        let row = registry.built_in("", plural)?;
        let found = registry
            .try_peek("", plural, namespace, name)?
            .ok_or_else(|| Status::not_found(row, name))?;
        if !uid.is_empty() && uid != meta::uid(&found) {
            let why = format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might \
                 have been deleted and then recreated"
            );
            return Err(Status::conflict(row, name, &why));
        }
        Ok(found)
    };
    // As in Kubernetes, only the group of `apiVersion` must be right.
    let api_version = meta::text(reference, "apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    match (group, kind) {
        _ if reference.is_null() => Ok(()),
        ("", "Pod") => {
            let pod = find("pods", target.namespace)?;
            if meta::text(&pod, "spec.serviceAccountName") != target.name {
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount \"{}\" to pod running with different serviceaccount name.",
                    target.name
                )));
            }
            let node = pod.node_name();
            if let Some(asking) = user.node()
                && asking != node
            {
                return Err(refuse(
                    "node requested token bound to a pod scheduled on a different node",
                ));
            }
            if user.node().is_some() {
                check_audiences(registry, user, target, &pod, &request.audiences)?;
            }
            request.pod = Some((name.to_owned(), meta::uid(&pod).to_owned()));
            // The node in a pod-bound token is only informational, so an unreadable one is left out.
            if let Some(found) = registry.peek("", "nodes", "", node) {
                request.node = Some((node.to_owned(), meta::uid(&found).to_owned()));
            }
            Ok(())
        }
        ("", "Secret") => {
            let secret = find("secrets", target.namespace)?;
            request.secret = Some((name.to_owned(), meta::uid(&secret).to_owned()));
            Ok(())
        }
        ("", "Node") => {
            let node = find("nodes", "")?;
            request.node = Some((name.to_owned(), meta::uid(&node).to_owned()));
            Ok(())
        }
        _ => Err(Status::bad_request(format!(
            "cannot bind token to object of type {group}/{version}, Kind={kind}"
        ))),
    }
}

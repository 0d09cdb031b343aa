//! Parses the paths of the image APIs, and authorizes their requests.

use std::net::IpAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderValue, Request, header};
use skiff_auth::{Attributes, User};
use skiff_protocol::image::{GROUP, IMAGES, REGISTRY, RESOURCE, is_digest, is_id};

use super::ImageService;
use crate::{request::below, status::Status};

/// The root of the distribution API for container engines.
const PUBLIC: &str = "/v2";
const MAX_REPOSITORY_BYTES: usize = 512;
const MAX_TAG_BYTES: usize = 128;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Route {
    Ping,
    /// An operation on a repository, whose name starts with its registry.
    Repository(String, Operation),
    List,
    Prune,
    Resolve(String),
    Similar(String),
    Enlist(String),
    Report,
    Recall,
    Usage,
    Reclaim,
}

/// A request of the distribution API. Manifests are given by their full names.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Tags,
    ReadManifest(String),
    PutManifest(String),
    DeleteManifest(String),
    ReadBlob(String),
    StartUpload,
    Upload { node: String, id: String },
}

/// Whether a path belongs to an image API.
pub(crate) fn is_ours(path: &str) -> bool {
    is_distribution(path) || below(path, IMAGES).is_some()
}

/// Whether a path belongs to the distribution API, which has its own format of errors.
pub(crate) fn is_distribution(path: &str) -> bool {
    below(path, PUBLIC).or(below(path, REGISTRY)).is_some()
}

impl Route {
    pub fn parse<B>(request: &Request<B>) -> Result<Self, Status> {
        let method = request.method().as_str();
        let path = request.uri().path();
        match (below(path, PUBLIC), below(path, REGISTRY)) {
            (Some(""), _) | (_, Some("")) => return Ok(Self::Ping),
            (_, Some(rest)) => return Self::in_repository(method, rest),
            (Some(rest), _) => {
                let host = request.uri().authority().map(|authority| authority.as_str());
                let host = host.or_else(|| request.headers().get(header::HOST)?.to_str().ok());
                return Self::in_repository(method, &format!("{}/{rest}", host.unwrap_or_default()));
            }
            (None, None) => {}
        }
        let rest = below(path, IMAGES).ok_or_else(Status::no_such_path)?;
        match (method, rest.split_once('/').unwrap_or((rest, ""))) {
            ("GET", ("", "")) => Ok(Self::List),
            ("POST", ("prune", "")) => Ok(Self::Prune),
            ("GET", ("names", name)) => Ok(Self::Resolve(name.into())),
            ("GET", ("similar", name)) => Ok(Self::Similar(name.into())),
            ("POST", ("sources", blob)) if is_id(blob) => Ok(Self::Enlist(blob.into())),
            ("POST", ("pulls", "")) => Ok(Self::Report),
            ("POST", ("recall", "")) => Ok(Self::Recall),
            ("POST", ("usage", "")) => Ok(Self::Usage),
            ("POST", ("reclaim", "")) => Ok(Self::Reclaim),
            _ => Err(Status::no_such_path()),
        }
    }

    fn in_repository(method: &str, path: &str) -> Result<Self, Status> {
        let segments: Vec<_> = path.trim_end_matches('/').split('/').collect();
        let (repository, operation) = match (method, &segments[..]) {
            ("GET", [repository @ .., "tags", "list"]) => (repository, Operation::Tags),
            (_, [repository @ .., "manifests", reference]) => {
                let name = full_name(&repository.join("/"), reference)?;
                let operation = match method {
                    "GET" | "HEAD" => Operation::ReadManifest(name),
                    "PUT" => Operation::PutManifest(name),
                    "DELETE" => Operation::DeleteManifest(name),
                    _ => return Err(Status::method_not_allowed()),
                };
                (repository, operation)
            }
            ("POST", [repository @ .., "blobs", "uploads"]) => (repository, Operation::StartUpload),
            ("GET" | "PATCH" | "PUT" | "DELETE", [repository @ .., "blobs", "uploads", upload]) => {
                let parts = upload
                    .split_once('.')
                    .filter(|(id, node)| is_id(id) && is_word(node));
                let (id, node) =
                    parts.ok_or_else(|| Status::new(404, "BLOB_UPLOAD_UNKNOWN", "no such upload"))?;
                (
                    repository,
                    Operation::Upload {
                        node: node.into(),
                        id: id.into(),
                    },
                )
            }
            ("GET" | "HEAD", [repository @ .., "blobs", blob]) => {
                (repository, Operation::ReadBlob(digest(blob)?.into()))
            }
            (_, [.., "blobs", _]) => return Err(Status::method_not_allowed()),
            _ => return Err(Status::no_such_path()),
        };
        let is_valid = matches!(repository, [host, path @ ..] if !path.is_empty()
            && host.splitn(2, ':').all(is_word)
            && path.iter().all(|part| is_word(part) && !part.contains(char::is_uppercase)));
        let repository = repository.join("/");
        if !is_valid || repository.len() > MAX_REPOSITORY_BYTES {
            return Err(Status::new(400, "NAME_INVALID", "invalid repository name"));
        }
        Ok(Self::Repository(repository, operation))
    }
}

fn is_word(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.starts_with(is_plain) && text.chars().all(|c| is_plain(c) || c == '.' || c == '-')
}

/// Checks a client's digest.
pub(super) fn digest(text: &str) -> Result<&str, Status> {
    if !is_digest(text) {
        let message = "a digest must be sha256: and 64 hex digits";
        return Err(Status::new(400, "DIGEST_INVALID", message));
    }
    Ok(text)
}

fn full_name(repository: &str, reference: &str) -> Result<String, Status> {
    if reference.contains(':') {
        Ok(format!("{repository}@{}", digest(reference)?))
    } else if is_word(reference) && reference.len() <= MAX_TAG_BYTES {
        Ok(format!("{repository}:{reference}"))
    } else {
        Err(Status::new(400, "NAME_INVALID", "invalid tag"))
    }
}

/// Runs before authentication: refuses an engine on another machine, and turns an engine's password into a
/// bearer token.
pub(crate) fn prepare(
    service: &ImageService,
    path: &str,
    source: IpAddr,
    headers: &mut HeaderMap,
) -> Result<(), Status> {
    if below(path, PUBLIC).is_none() {
        return Ok(());
    }
    if !service.is_exposed && !source.to_canonical().is_loopback() {
        let text = "the registry answers only on loopback; start the server with --expose-registry";
        return Err(Status::denied(text));
    }
    let bearer = headers.get(header::AUTHORIZATION).and_then(|value| {
        let login = STANDARD
            .decode(value.to_str().ok()?.strip_prefix("Basic ")?)
            .ok()?;
        let (_, token) = str::from_utf8(&login).ok()?.rsplit_once(':')?;
        HeaderValue::try_from(format!("Bearer {token}")).ok()
    });
    if let Some(bearer) = bearer {
        headers.insert(header::AUTHORIZATION, bearer);
    }
    Ok(())
}

/// Refuses a request that `user` may not make. No role lets an anonymous user in, or a node change a tag.
pub(crate) fn authorize<B>(service: &ImageService, user: &User, request: &Request<B>) -> Result<(), Status> {
    if user.is_in("system:unauthenticated") {
        return Err(Status::unauthorized());
    }
    let route = Route::parse(request)?;
    let is_node = user.is_in("system:nodes");
    let (verb, name) = match &route {
        Route::Resolve(_) | Route::Similar(_) | Route::Enlist(_) | Route::List if is_node => return Ok(()),
        Route::Report | Route::Recall | Route::Usage | Route::Reclaim if is_node => return Ok(()),
        _ if is_node => {
            return Err(Status::denied("a node's credentials cannot use the registry"));
        }
        Route::Enlist(_) | Route::Report | Route::Recall => {
            return Err(Status::denied("only nodes share layers"));
        }
        Route::Usage | Route::Reclaim => {
            return Err(Status::denied("only nodes collect images"));
        }
        Route::Ping => return Ok(()),
        Route::Resolve(_) | Route::Similar(_) | Route::List => ("list", ""),
        Route::Prune => ("deletecollection", ""),
        Route::Repository(repository, operation) => {
            let verb = match operation {
                Operation::Tags | Operation::ReadManifest(_) | Operation::ReadBlob(_) => "get",
                Operation::PutManifest(_) | Operation::StartUpload | Operation::Upload { .. } => "create",
                Operation::DeleteManifest(_) => "delete",
            };
            (verb, repository.as_str())
        }
    };
    let what = Attributes {
        verb,
        group: GROUP,
        resource: RESOURCE,
        name,
        ..Attributes::default()
    };
    service.storage.require(user, &what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(host: &str, path: &str) -> Result<Route, u16> {
        let request = Request::put(path).header(header::HOST, host).body(());
        Route::parse(&request.unwrap()).map_err(|status| status.code)
    }

    #[test]
    fn both_roots_lead_to_one_name() {
        let name = Operation::PutManifest("r.test:1/blobs/manifests:V1".into());
        let expected = Ok(Route::Repository("r.test:1/blobs/manifests".into(), name));
        assert_eq!(put("r.test:1", "/v2/blobs/manifests/manifests/V1"), expected);
        assert_eq!(
            put(
                "other",
                "/skiff/v1/registry/r.test:1/blobs/manifests/manifests/V1"
            ),
            expected
        );
    }

    #[test]
    fn a_name_cannot_leave_its_repository() {
        for name in ["a/../b", "a//b", "a:1", "a@b", "A", "a%2Fb", &"a".repeat(600)] {
            assert_eq!(
                put("r.test", &format!("/v2/{name}/manifests/1")),
                Err(400),
                "{name}"
            );
        }
        for reference in ["a@b", "sha256:12", "..", &"a".repeat(129)] {
            assert_eq!(
                put("r.test", &format!("/v2/a/manifests/{reference}")),
                Err(400),
                "{reference}"
            );
        }
        assert_eq!(put("", "/v2/a/manifests/1"), Err(400));
    }
}

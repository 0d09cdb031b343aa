//! Builds the rule of a route from the annotations of its Ingress, and from the Services and Secrets that
//! they name.

use std::{sync::Arc, time::Duration};

use skiff_ingress::{
    AuthServer, BackendRef, BackendTls, BackendTlsOptions, BasicAuth, Filter, Guards, Host, HttpsRedirect,
    Limits, PathRewrite, Roots, Rule, SubjectName, Upstream,
};

use super::{Translator, backends::ResolveFailure, owners::wildcard_of, table::Condition};
use crate::ingress::{
    secrets::{Credentials, SecretState, credentials_key},
    source::{Source, SourceRoute},
};

/// The start of the paths that ingress-nginx serves without a login, by its default for `no-auth-locations`.
pub(super) const CHALLENGE_PATHS: &str = "/.well-known/acme-challenge";
const NGINX_BODY_SIZE: u64 = 1 << 20;
const NGINX_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const NGINX_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings that all routes of an Ingress have in common.
#[derive(Default)]
pub(super) struct Shared {
    guards: Option<Arc<Guards>>,
    tls: Option<BackendTls>,
    /// The reason why the routes must not reach a backend, if there is one.
    failure: Option<ResolveFailure>,
}

impl<'a> Translator<'a> {
    pub(super) fn rule(&mut self, route: &SourceRoute<'a>, condition: &Condition) -> Rule {
        let ingress = route.claim_rank.ingress;
        let settings = &ingress.settings;
        let shared = self.shared(ingress);
        let (backend, failure) = self.backend(route, ingress);
        let mut filters = Vec::from_iter(ingress.https_redirect.map(Filter::RequireHttps));
        if let Some(path) = self.hosts.get(ingress, &route.host).app_root {
            filters.push(Filter::RedirectRoot(Arc::clone(path)));
        }
        filters.extend(settings.filters.iter().cloned());
        if let Some(pattern) = &condition.pattern
            && let Some(template) = settings.rewrite_of(pattern.as_str())
        {
            filters.push(Filter::RewritePath(PathRewrite::Captures(
                pattern.clone(),
                template.clone(),
            )));
        }
        // As in ingress-nginx, other redirects and preflight requests are answered over plain HTTP too.
        if self.redirects_to_https(ingress, &route.host) {
            filters.push(Filter::RequireHttps(HttpsRedirect::Nginx));
        }
        // A rewrite would turn the token into any path of the backend.
        let admits_challenges = settings.access.has_login()
            && route.text.is_some_and(|path| path.starts_with(CHALLENGE_PATHS))
            && !filters
                .iter()
                .any(|filter| matches!(filter, Filter::RewritePath(_)));
        Rule {
            admits_challenges,
            adds_nginx_headers: self.has_nginx_defaults(ingress),
            guards: match failure {
                Some(ResolveFailure::Forbidden) => Some(Arc::new(Guards::closed())),
                _ => shared.guards.clone(),
            },
            filters,
            backends: vec![backend],
            affinity: settings
                .cookie
                .as_ref()
                .map(|cookie| cookie.affinity(condition.prefix())),
            hash_key: settings.hash_key.clone(),
            limits: self.limits(ingress),
            ..Rule::default()
        }
    }

    /// Resolves the backend of a route with the annotations of `main`, which a canary inherits. After a
    /// failure the backend has no group.
    pub(super) fn backend(
        &mut self,
        route: &SourceRoute<'a>,
        main: &'a Source,
    ) -> (BackendRef, Option<ResolveFailure>) {
        let ingress = route.claim_rank.ingress;
        let settings = &main.settings;
        let shared = self.shared(main);
        let is_tls = settings.backend.is_tls || settings.is_passthrough;
        let group = match shared.failure {
            Some(failure) => Err(failure),
            None => self.resolve(ingress, route.backend, is_tls),
        };
        // The backend that gets the host's TLS connections expects TLS also for the requests that came over
        // plain HTTP.
        let is_passed_through = settings.is_passthrough && route.text == Some("/");
        let implied_tls = || is_passed_through.then(|| BackendTls::new(BackendTlsOptions::default()));
        let failure = group.as_ref().err().copied();
        let backend = BackendRef {
            service: route
                .backend
                .service
                .as_ref()
                .map_or_default(|service| ingress.qualify(&service.name)),
            upstream: Upstream {
                group: group.unwrap_or_default(),
                http2: settings.backend.is_http2,
                tls: shared.tls.clone().or_else(implied_tls),
            },
            weight: 1,
            filters: Vec::new(),
        };
        (backend, failure)
    }

    fn redirects_to_https(&self, ingress: &Source, host: &Host) -> bool {
        let settings = &ingress.settings;
        let has_tls = |host: &Host| {
            let owner = self.owners.get(host).map(|owner| owner.ingress);
            owner
                .into_iter()
                .chain([ingress])
                .any(|ingress| self.hosts.get(ingress, host).has_tls)
        };
        let has_wildcard =
            || wildcard_of(host).is_some_and(|wildcard| self.hosts.get(ingress, &wildcard).has_tls);
        settings.forces_ssl_redirect
            || settings
                .ssl_redirect
                .unwrap_or_else(|| self.has_nginx_defaults(ingress))
                && (has_tls(host) || has_wildcard())
    }

    fn limits(&self, ingress: &Source) -> Limits {
        let mut limits = ingress.settings.limits;
        if self.has_nginx_defaults(ingress) {
            limits.connect.get_or_insert(NGINX_CONNECT_TIMEOUT);
            // A gRPC stream is one body of any length, and may be quiet.
            if !ingress.settings.backend.is_http2 {
                limits.body_size.get_or_insert(NGINX_BODY_SIZE);
                limits.read.get_or_insert(NGINX_TIMEOUT);
                limits.send.get_or_insert(NGINX_TIMEOUT);
            }
        }
        let buffers_body = ingress.settings.buffers_body;
        limits.buffers_body = buffers_body.unwrap_or_else(|| self.has_nginx_defaults(ingress));
        limits.body_size = limits.body_size.filter(|size| *size != 0);
        limits
    }

    fn shared(&mut self, ingress: &'a Source) -> Arc<Shared> {
        if let Some(known) = self.shared.get(&*ingress.uid) {
            return Arc::clone(known);
        }
        let resolved = self
            .guards(ingress)
            .and_then(|guards| Ok((guards, self.backend_tls(ingress)?)));
        let shared = Arc::new(match resolved {
            Ok((guards, tls)) => Shared {
                guards: (guards != Guards::default()).then(|| Arc::new(guards)),
                tls,
                failure: None,
            },
            // Empty guards keep other spellings of the paths from reaching broader routes.
            Err(failure) => Shared {
                guards: Some(Arc::default()),
                tls: None,
                failure: Some(failure),
            },
        });
        self.shared.insert(&ingress.uid, Arc::clone(&shared));
        shared
    }

    fn guards(&mut self, ingress: &Source) -> Result<Guards, ResolveFailure> {
        if ingress.closure.is_some() {
            return Err(ResolveFailure::Forbidden);
        }
        let access = &ingress.settings.access;
        let mut guards = access.guards.clone();
        if let Some(basic) = &access.basic {
            let name = &basic.secret;
            let secret = self.credentials(ingress, &basic.secret)?;
            let passwords = match &secret.file {
                _ if basic.is_map => secret.map.clone(),
                Some(file) => file.clone(),
                None => {
                    let message = format!("Secret {name:?} has no key \"auth\"");
                    return self.unavailable(ingress, "InvalidSecret", message);
                }
            };
            if let count @ 1.. = passwords.unusable() {
                let message = format!(
                    "{count} of the users in Secret {name:?} cannot sign in; use `htpasswd -B` with a cost of at most 14"
                );
                self.warn(ingress, "InvalidSecret", message);
            }
            guards.basic = Some(BasicAuth {
                challenge: basic.challenge.clone(),
                passwords,
            });
        }
        if let Some(server) = &access.auth_host
            && let Some(external) = &mut guards.external
            && let AuthServer::Group(upstream, _) = &mut external.server
        {
            self.resolve_auth_server(ingress, server, upstream)?;
        }
        Ok(guards)
    }

    fn backend_tls(&mut self, ingress: &Source) -> Result<Option<BackendTls>, ResolveFailure> {
        let backend = &ingress.settings.backend;
        if !backend.is_tls {
            return Ok(None);
        }
        let secret = match &backend.secret {
            Some(name) => Some(self.credentials(ingress, name)?),
            None => None,
        };
        let roots = match secret.map(|secret| secret.roots.clone()) {
            _ if !backend.verifies => None,
            None => Some(Roots::system()),
            Some(None) => {
                let message = "the Secret of proxy-ssl-secret has no valid \"ca.crt\"".to_owned();
                return self.unavailable(ingress, "InvalidSecret", message);
            }
            Some(roots) => roots,
        };
        Ok(Some(BackendTls::new(BackendTlsOptions {
            server_name: if backend.sends_name {
                backend.name.clone()
            } else {
                None
            },
            subject_names: backend.name.iter().cloned().map(SubjectName::Dns).collect(),
            identity: secret.and_then(|secret| secret.identity.clone()),
            roots,
        })))
    }

    fn credentials(&mut self, ingress: &Source, name: &str) -> Result<&'a Credentials, ResolveFailure> {
        let key = credentials_key(ingress.qualify(name));
        match self.inputs.secrets.get(&key).ok_or(ResolveFailure::Unavailable)? {
            SecretState::Credentials(credentials) => Ok(credentials),
            SecretState::Invalid { error, .. } => {
                let message = format!("Secret {name:?} cannot be used: {error}");
                self.unavailable(ingress, "InvalidSecret", message)
            }
            SecretState::Missing | SecretState::Valid(_) => {
                let message = format!(
                    "Secret {name:?} does not exist, or has neither type Opaque nor kubernetes.io/tls"
                );
                self.unavailable(ingress, "SecretNotFound", message)
            }
        }
    }
}

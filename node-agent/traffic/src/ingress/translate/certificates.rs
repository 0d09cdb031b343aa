//! Chooses the certificate of each host. Only the namespace that owns a host provides it.

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    sync::LazyLock,
};

use skiff_ingress::{Certificate, Host};
use skiff_protocol::ingress::claims::Claim;

use super::{Translator, describe, owners::wildcard_of};
use crate::ingress::{
    certificate::NamedCertificate,
    secrets::SecretState,
    source::{ClaimRank, Source},
};

/// The certificate for a host that would otherwise get the certificate of a namespace that came later.
static SELF_SIGNED: LazyLock<Option<Certificate>> = LazyLock::new(|| {
    Certificate::self_signed()
        .inspect_err(|error| tracing::warn!(%error, "cannot generate a self-signed certificate"))
        .ok()
});

/// A Secret that an Ingress names for a host.
struct Offer<'a> {
    ingress: &'a Source,
    secret: &'a str,
    host: Host,
    /// The state of the Secret; `None` until it has been read.
    loaded: Option<&'a SecretState>,
    /// Whether the hosts are guessed, because the `tls` entry lists none and has no certificate that would
    /// tell them.
    is_guess: bool,
}

/// The Ingress and the Secret that provide each host's certificate, and the certificate.
type Providers<'a> = HashMap<Host, (&'a Source, &'a str, &'a Certificate)>;

impl<'a> Translator<'a> {
    pub(super) fn add_certificates(&mut self, ingresses: &[&'a Source]) {
        let mut offers = Vec::new();
        for ingress in ingresses {
            self.collect_offers(ingress, &mut offers);
        }
        // Wildcards go first, because an exact name depends on the certificate of its wildcard.
        offers.sort_by_key(|offer| matches!(offer.host, Host::Exact(_)));
        let mut providers = Providers::new();
        // A Secret gets one event of each kind, for the first host concerned.
        let mut conflicting = HashSet::new();
        let mut mismatched = HashSet::new();
        for offer in offers {
            let ingress = offer.ingress;
            let secret = offer.secret;
            if offer.is_guess && providers.contains_key(&offer.host) {
                continue;
            }
            if let Some(winner) = self.certificate_conflict(&providers, &offer) {
                if conflicting.insert((&ingress.uid, secret)) {
                    let message = format!(
                        "Secret {secret:?} is not used for {}, whose certificate belongs to Ingress {}",
                        describe(&offer.host),
                        winner.key()
                    );
                    self.warn(ingress, "CertificateConflict", message);
                }
                continue;
            }
            let Offer { host, loaded, .. } = offer;
            let Some(named) = loaded.and_then(SecretState::certificate) else {
                if loaded.is_none() {
                    self.plan.awaited.insert(host);
                }
                continue;
            };
            if !named.is_valid_for(&host) && !mismatched.contains(&(&ingress.uid, secret)) {
                mismatched.insert((&ingress.uid, secret));
                let message = format!(
                    "the certificate in Secret {secret:?} is not valid for {}",
                    describe(&host)
                );
                self.warn(ingress, "CertificateMismatch", message);
            }
            if let Entry::Vacant(entry) = providers.entry(host.clone()) {
                let certificate = &named.certificate;
                self.plan.table.certificates.push((host, certificate.clone()));
                entry.insert((ingress, secret, certificate));
            }
        }
        self.shield_hosts(&providers);
    }

    fn collect_offers(&mut self, ingress: &'a Source, offers: &mut Vec<Offer<'a>>) {
        let rule_hosts = ingress.hosts();
        for (secret, mut hosts) in ingress.secrets() {
            let loaded = self.inputs.secrets.get(&ingress.qualify(secret));
            match loaded {
                Some(SecretState::Missing) => {
                    let message = format!(
                        "Secret {secret:?} does not exist, or has neither type kubernetes.io/tls nor Opaque"
                    );
                    self.warn(ingress, "SecretNotFound", message);
                }
                Some(SecretState::Invalid { error, .. }) => {
                    let message = format!("Secret {secret:?} cannot be used: {error}");
                    self.warn(ingress, "InvalidCertificate", message);
                }
                Some(SecretState::Valid(_) | SecretState::Credentials(_)) | None => {}
            }
            let certificate = loaded.and_then(SecretState::certificate);
            let is_guess = hosts.is_empty() && certificate.is_none();
            if hosts.is_empty() {
                hosts = implied_hosts(&rule_hosts, certificate);
            }
            offers.extend(hosts.into_iter().map(|host| Offer {
                ingress,
                secret,
                host,
                loaded,
                is_guess,
            }));
        }
    }

    /// Returns the Ingress that keeps an offer from being used.
    fn certificate_conflict(&self, providers: &Providers<'a>, offer: &Offer<'a>) -> Option<&'a Source> {
        let is_foreign = |other: &&Source| other.namespace != offer.ingress.namespace;
        let owner = self.owners.get_or_wildcard(&offer.host)?;
        // An exact name would replace the certificate of a wildcard that was claimed before it.
        let wildcard = || {
            let wildcard = wildcard_of(&offer.host)?;
            let (other, ..) = providers.get(&wildcard)?;
            let is_senior = self.owners.get(&wildcard)?.order() < owner.order();
            (is_senior && !other.shares_with(offer.ingress)).then_some(*other)
        };
        let provider = providers
            .get(&offer.host)
            .filter(|(_, name, _)| *name != offer.secret);
        Some(owner.ingress)
            .filter(is_foreign)
            .or_else(|| wildcard().filter(is_foreign))
            .or(provider.map(|(other, ..)| *other))
    }

    /// Keeps the wildcard or default certificate of a late claim from the hosts that other namespaces had
    /// before.
    fn shield_hosts(&mut self, providers: &Providers<'a>) {
        let mut intruders = Vec::new();
        for (host, owner) in self.owners.iter() {
            if *host == Host::Any || providers.contains_key(host) {
                continue;
            }
            let mut intruder = None;
            let mut permitted = None;
            for broader in wildcard_of(host).into_iter().chain([Host::Any]) {
                let Some(&(ingress, secret, certificate)) = providers.get(&broader) else {
                    continue;
                };
                let claim_rank = match broader {
                    Host::Any => Some(ingress.claim_rank(Claim::DefaultCertificate)),
                    _ => self.owners.get(&broader),
                };
                // Sharing a host lets another namespace provide a missing certificate, but not replace the
                // owner's default one.
                let replaces_default = ingress.namespace != owner.ingress.namespace
                    && providers
                        .get(&Host::Any)
                        .is_some_and(|(other, ..)| other.namespace == owner.ingress.namespace);
                let yields =
                    |late: ClaimRank<'_>| late.yields_to(owner.ingress) || late.is_late && replaces_default;
                if !claim_rank.is_some_and(|late| yields(late) && owner.order() < late.order()) {
                    permitted = Some(certificate);
                    break;
                }
                intruder = intruder.or(Some((ingress, secret)));
            }
            if let Some((ingress, secret)) = intruder {
                intruders.push((host.clone(), ingress, secret, owner.ingress, permitted));
            }
        }
        intruders.sort_by(|a, b| a.0.cmp(&b.0));
        for (host, ingress, secret, owner, permitted) in intruders {
            let message = format!(
                "Secret {secret:?} is not used for {}, which Ingress {} had first",
                describe(&host),
                owner.key()
            );
            self.warn(ingress, "CertificateConflict", message);
            if let Some(certificate) = permitted.or_else(|| SELF_SIGNED.as_ref()) {
                self.plan.shielded.insert(host.clone());
                self.plan.table.certificates.push((host, certificate.clone()));
            }
        }
    }
}

/// Returns the hosts of a `tls` entry that lists none: those of the rules that its certificate covers, or
/// else all of them.
fn implied_hosts(rule_hosts: &[Host], certificate: Option<&NamedCertificate>) -> Vec<Host> {
    let is_covered = |host: &Host| {
        *host == Host::Any || certificate.is_some_and(|certificate| certificate.is_valid_for(host))
    };
    let (covered, others): (Vec<_>, Vec<_>) = rule_hosts.iter().cloned().partition(is_covered);
    if covered.is_empty() { others } else { covered }
}

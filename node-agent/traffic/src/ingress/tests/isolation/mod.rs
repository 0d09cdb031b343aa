//! The rule of `docs/reference/ingress.md`, "Hosts and namespaces": a namespace cannot change what the
//! clients of another get.
//!
//! Blue has generated objects first. Requests go through the real proxy before and after red adds its own.
//! `SKIFF_ISOLATION_SEEDS` sets the number of seeds.

mod node;
mod objects;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use skiff_protocol::ingress::{claims::ANNOTATION, nginx};

use self::{
    node::{Node, Outcome, Request},
    objects::Objects,
};
use super::*;

const NAMES: [&str; 4] = ["a.test", "www.test", "c.test", "other.example"];
const PATHS: &str = "/ /x /app /app/ /app/admin /app/admin/x /admin /admin/x /ADMIN /apple /App /oauth2/auth /x/admin /app%2Fadmin
    /app;v/admin //app /x/../admin /%61pp /app/%zz /app\\admin";

fn request(random: &mut StdRng) -> Request {
    let paths: Vec<_> = PATHS.split_ascii_whitespace().collect();
    let mut path = (*paths.choose(random).unwrap()).to_owned();
    if random.random_bool(0.005) {
        path += &"/x".repeat(4200);
    }
    Request {
        name: NAMES.choose(random).unwrap(),
        path,
        has_credentials: random.random(),
    }
}

/// The outcomes of one request or handshake without red, and with it.
type Change<T> = (T, T);

struct Trial {
    blue: Objects,
    red: Objects,
    requests: Vec<(Request, Change<Outcome>)>,
    handshakes: Vec<(&'static str, Change<String>)>,
}

impl Trial {
    fn run(node: &mut Node, seed: u64, is_shared: bool) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let [mut blue, mut red] = ["blue", "red"].map(|namespace| Objects::generate(namespace, random));
        red.rank_behind(&blue);
        if is_shared {
            blue.share_with("red");
        }
        // The Gateway API merges the routes that one listener admits, so only one of the namespaces has any.
        match random.random_range(0..6) {
            0 => blue.add_route("blue", &Objects::default(), random),
            1 | 2 => red.add_route("red", &blue, random),
            _ => {}
        }
        let requests: Vec<_> = (0..30).map(|_| request(random)).collect();
        let [before, after] = [&[&blue][..], &[&blue, &red]].map(|namespaces| {
            node.apply(namespaces);
            let outcomes: Vec<_> = requests.iter().map(|request| node.ask(request)).collect();
            (outcomes, NAMES.map(|name| node.handshake(name)))
        });
        Self {
            requests: requests
                .into_iter()
                .zip(before.0.into_iter().zip(after.0))
                .collect(),
            handshakes: NAMES.into_iter().zip(before.1.into_iter().zip(after.1)).collect(),
            blue,
            red,
        }
    }

    fn describe(&self, seed: u64) -> String {
        let objects = [&self.blue, &self.red].into_iter().flat_map(|objects| {
            let routes = objects
                .routes
                .iter()
                .map(|route| format!("{} {} {:?}", route.owner, route.host, route.path));
            let ingresses = objects.ingresses.iter().cloned().map(|mut ingress| {
                ingress["metadata"]["annotations"][ANNOTATION].take();
                ingress.to_string().replace(nginx::PREFIX, "")
            });
            ingresses.chain(routes)
        });
        format!("seed {seed}\n{}", objects.collect::<Vec<_>>().join("\n"))
    }
}

/// Runs all seeds, and fails with the first few on which `check` finds a violation.
fn check_seeds(is_shared: bool, mut check: impl FnMut(&Trial) -> Result<(), String>) {
    let count = std::env::var("SKIFF_ISOLATION_SEEDS").map_or(100, |count| count.parse().unwrap());
    let mut node = Node::start();
    let violations = (0..count).filter_map(|seed| {
        let trial = Trial::run(&mut node, seed, is_shared);
        Some(format!("{}\n{}", check(&trial).err()?, trial.describe(seed)))
    });
    let violations: Vec<_> = violations.take(5).collect();
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
}

fn reaches_blue(outcome: &Outcome) -> bool {
    outcome.backend.starts_with("blue/")
}

#[test]
fn a_later_namespace_changes_no_backend_certificate_or_access_decision() {
    let mut protected = 0;
    let mut taken = 0;
    check_seeds(
        false,
        |Trial {
             blue,
             red,
             requests,
             handshakes,
         }| {
            let is_blues = |name| {
                blue.owns(name) || blue.has_route_for(name) || !red.names(name) && !red.has_route_for(name)
            };
            let is_protected = BTreeMap::from(NAMES.map(|name| (name, is_blues(name))));
            for (request, (before, after)) in requests {
                // The proxy answers 400, 404 and 414 also to requests that no route matches.
                let is_routed = ![400, 404, 414].contains(&before.status);
                let must_stay = is_routed && is_protected[request.name] || reaches_blue(after);
                if must_stay && before != after {
                    return Err(format!("{request:?}\n{before:?}\n{after:?}"));
                }
                protected += usize::from(must_stay);
                taken += usize::from(after.backend.starts_with("red/"));
            }
            for (name, (before, after)) in handshakes {
                if before != after && blue.owns(name) {
                    return Err(format!("{name}: {before}, then {after}"));
                }
            }
            Ok(())
        },
    );
    assert!(protected > 500 && taken > 100, "{protected} {taken}");
}

#[test]
fn a_namespace_that_a_host_is_shared_with_can_take_requests_but_cannot_open_the_owners_backends() {
    let mut taken = 0;
    check_seeds(
        true,
        |Trial {
             blue,
             requests,
             handshakes,
             ..
         }| {
            let has_delegated = blue
                .ingresses
                .iter()
                .any(|ingress| ingress.to_string().contains("$host/oauth2"));
            for (request, (before, after)) in requests {
                let is_same = (&before.backend, &before.user) == (&after.backend, &after.user);
                if reaches_blue(after) && !is_same && !has_delegated {
                    return Err(format!("{request:?}\n{before:?}\n{after:?}"));
                }
                taken += usize::from(reaches_blue(before) && after.backend.starts_with("red/"));
            }
            for (name, (before, after)) in handshakes {
                if before != after && blue.has_name(name) && before.starts_with("blue/") {
                    return Err(format!("{name}: {before}, then {after}"));
                }
            }
            Ok(())
        },
    );
    assert!(taken > 10, "{taken}");
}

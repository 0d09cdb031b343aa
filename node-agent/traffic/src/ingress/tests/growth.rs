//! An Ingress with its Services, Secrets and Middlewares costs a node what its size suggests.

use k8s_openapi::api::core::v1::Service;
use skiff_growth::{Scenario, name, sample};
use skiff_protocol::ingress::traefik::{self, Lookup, Middleware};

use super::*;
use crate::ingress::{compiler::Compiler, secrets::Credentials, shards::Shards};

/// The Middleware that the Ingress names. Every other one redirects.
struct Chain(Middleware);

impl Lookup for Chain {
    fn find(&self, id: &str, namespace: &str) -> impl Iterator<Item = Middleware> {
        std::iter::once(match id {
            "tenant-shared" => self.0.clone(),
            _ => Middleware::parse(namespace, &json!({"redirectScheme": {"scheme": "https"}})),
        })
    }

    fn namespaces(&self, _: &str) -> impl Iterator<Item = &str> {
        std::iter::empty()
    }
}

fn scenario() -> Scenario {
    let mut ingress = sample("Ingress");
    ingress["metadata"]["annotations"] = json!({
        traefik::ANNOTATION: "tenant-shared@kubernetescrd",
        "nginx.ingress.kubernetes.io/auth-type": "basic",
        "nginx.ingress.kubernetes.io/auth-secret": "shared",
        "nginx.ingress.kubernetes.io/auth-secret-type": "auth-map",
    });
    let middleware = json!({"apiVersion": "traefik.io/v1alpha1", "kind": "Middleware",
        "metadata": {"namespace": "tenant", "name": "shared"},
        "spec": {"chain": {"middlewares": [{"name": "redirect"}]}}});
    let path = json!({"path": "/$name", "pathType": "Prefix",
        "backend": {"service": {"name": "shared", "port": {"name": "$name"}}}});
    // A hash of the password "a" for each user.
    let user = json!({"$name": "e1NIQX1odmZrTi9xbHAvemhYUjNjdWVycTZqZDJaN2c9"});
    Scenario::new(6)
        .grow(ingress)
        .copies("Ingress", |index, ingress| {
            let host = format!("{}.example.org", name(index));
            ingress["spec"]["rules"][0]["host"] = host.clone().into();
            ingress["spec"]["tls"][0]["hosts"][0] = host.into();
        })
        .item("Ingress.spec.rules.http.paths", path)
        .grow_only(sample("Service"), &["spec.ports"])
        .grow_only(sample("Secret"), &["data"])
        .item("Secret.data", user)
        .grow_only(middleware, &[])
        .custom_list(
            "Middleware",
            "spec.chain.middlewares[]",
            None,
            json!({"name": "$name"}),
        )
}

#[test]
fn an_ingress_with_its_references_costs_what_its_size_suggests() {
    let certificate = SecretState::Valid(certificate("*.example.com").into());
    let ports = scenario().always(&["Ingress.spec.rules.http.paths", "Service.spec.ports"]);
    let without_hosts = scenario()
        .skip("Ingress.metadata")
        .item("Ingress.spec.tls", json!({"secretName": "$name"}))
        .always(&["Ingress.spec.rules", "Ingress.spec.tls"]);
    for scenario in [ports, without_hosts] {
        scenario.check(|objects, meter| {
            let service: Service = objects.one("Service");
            let ports = service.spec.into_iter().flat_map(|spec| spec.ports).flatten();
            let ports = ports.map(|port| (port, skiff_ingress::BackendGroup::default()));
            let resolved = Arc::new(ResolvedService::Ports(ports.collect()));
            let services: Services = [("tenant/shared".to_owned(), resolved)].into();
            let secret = objects.one("Secret");
            let credentials = meter.measure("credentials", || Credentials::parse(&secret));
            let key = secrets::credentials_key("tenant/shared".to_owned());
            let secrets = BTreeMap::from([
                (key, SecretState::Credentials(credentials)),
                ("tenant/shared".to_owned(), certificate.clone()),
            ]);
            let middleware: Value = objects.one("Middleware");
            let chain = meter.measure("middleware", || {
                Chain(Middleware::parse("tenant", &middleware["spec"]))
            });
            let read = |ingress| {
                let source = Source::new(ingress);
                let named = source.middlewares.as_ref().map_or("", |named| &named.annotation);
                Arc::new(source.with_middlewares(&traefik::resolve(&chain, "tenant", named)))
            };
            let ingresses = objects.all("Ingress");
            let sources = meter.measure("read", || Vec::from_iter(ingresses.into_iter().map(read)));
            let mut compiler = Compiler::default();
            let ready = meter.measure("compile", || compiler.advance(&Vec::from_iter(&sources)).to_vec());
            let mut shards = Shards::default();
            meter.measure("divide", || {
                shards.assign(&Vec::from_iter(&ready), "cluster.local")
            });
            let inputs = Inputs {
                services: &services,
                secrets: &secrets,
                classes: &class::Classes::new(),
                cluster_domain: "cluster.local",
            };
            meter.measure("translate", || shards.translate(inputs));
            let mut groups = Groups::default();
            meter.measure("groups", || {
                groups.observe(services.clone());
                groups.replace(shards.plans());
                groups.take_due().len()
            });
            if let Some(excess) = ready.iter().find_map(|ingress| ingress.exceeded.as_ref()) {
                meter.stop_at_limit(excess);
            }
        });
    }
}

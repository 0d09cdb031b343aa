//! Runs `examples/scale-to-zero`.

use std::time::Instant;

use anyhow::Result;
use skiff_tests::{Lan, Role, User, eventually, need};

use crate::{same, workloads::postgres};

skiff_tests::cases! {
    ordinary: one_https_request_wakes_the_application_and_its_database;
}

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/scale-to-zero");

fn one_https_request_wakes_the_application_and_its_database(user: User) -> Result<()> {
    need("helm")?;
    let lan = Lan::new()?;
    let archive = postgres::image()?;
    let server = lan.host(user)?;
    let agent = lan.host(user)?;
    postgres::start(&server, &agent)?;
    archive.import(&server, postgres::IMAGE)?;
    let ns = server.namespace()?;
    postgres::helm(&server, &ns, "install", &[])?;
    let pair = rcgen::generate_simple_self_signed(["notes.test".to_owned()])?;
    let certificate = server.home().join("notes.crt");
    std::fs::write(&certificate, pair.cert.pem())?;
    std::fs::write(server.home().join("notes.key"), pair.signing_key.serialize_pem())?;
    ns.kubectl("create secret tls notes --key notes.key --cert notes.crt")
        .succeeds()?;
    ns.kubectl(["apply", "-f", EXAMPLE]).succeeds()?;
    let visit = |options: &str| {
        let target = "--noproxy * --connect-to notes.test::127.0.0.1: https://notes.test:8443/";
        server
            .run(
                "curl",
                format!(
                    "-sS --fail-with-body --cacert {} {target} {options}",
                    certificate.display()
                ),
            )?
            .succeeds()
    };
    eventually("the Ingress", || visit(""))?;
    same(visit("-d milk")?.as_str(), "milk\n")?;

    ns.kubectl("annotate --overwrite service/notes service/db skiff.dev/sleep-after=300ms")
        .succeeds()?;
    for options in ["-d baker's", ""] {
        ns.kubectl("wait service/notes service/db --for=condition=skiff.dev/Sleeping")
            .succeeds()?;
        eventually("all containers to end", || {
            same(
                [&server, &agent]
                    .map(|node| node.processes_with(Role::Container))
                    .concat(),
                Vec::new(),
            )
        })?;
        let begun = Instant::now();
        same(visit(options)?.as_str(), "milk\nbaker's\n")?;
        println!("both woke and answered in {:?}", begun.elapsed());
    }
    Ok(())
}

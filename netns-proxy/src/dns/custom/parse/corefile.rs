//! Reads a whole Corefile, as scripts for kind edit it.

use std::collections::BTreeMap;

use super::{Cluster, Custom, Directive, Error, Fault, Parser, run};

/// The key of CoreDNS' own configuration.
const COREFILE: &str = "Corefile";

/// Does as [`parse`](super::parse) for CoreDNS' own ConfigMap, in which the key `Corefile` has the blocks.
///
/// # Errors
/// The first malformed line or exceeded limit.
pub fn parse_corefile(
    files: &BTreeMap<String, String>,
    cluster: &Cluster,
) -> Result<(Custom, Vec<Error>), Error> {
    run(files, cluster, Parser::corefile)
}

/// Returns whether a line of a Corefile imports the keys of `coredns-custom`, which apply without it.
fn imports_custom(line: &Directive<'_>) -> bool {
    matches!(line.words[..], ["import", path] if path.ends_with("*.override") || path.ends_with("*.server"))
}

impl<'a> Parser<'a> {
    fn corefile(&mut self) -> Result<Custom, Fault> {
        let mut custom = Custom::default();
        if self.files.is_empty() {
            return Ok(custom);
        }
        if !self.files.contains_key(COREFILE) {
            self.key = COREFILE;
            return Err(Fault::NoFile(COREFILE.to_owned()));
        }
        for mut server in self.open(COREFILE)? {
            if !imports_custom(&server) {
                self.server_of_corefile(&mut custom, &mut server)?;
            }
        }
        if custom.root.forwards.is_empty() {
            self.line = 1;
            self.ignore(Fault::NoForward);
        }
        Ok(custom)
    }

    /// Adds a block of a Corefile, without the directives that only a CoreDNS process needs.
    fn server_of_corefile(&mut self, custom: &mut Custom, server: &mut Directive<'a>) -> Result<(), Fault> {
        let is_of_process = |line: &Directive<'a>| matches!(line.words[0], "health" | "ready" | "prometheus");
        server
            .block
            .retain(|line| !is_of_process(line) && !imports_custom(line));
        for line in server.block.iter().filter(|line| line.words[0] == "kubernetes") {
            self.line = line.line;
            for &zone in &line.words[1..] {
                if zone != self.cluster.domain && !zone.ends_with(".arpa") {
                    self.unsupported(&format!("kubernetes {zone}"));
                }
            }
        }
        self.server(custom, server)
    }
}

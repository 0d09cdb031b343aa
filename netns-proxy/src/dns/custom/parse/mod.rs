//! Builds a [`Custom`] from the keys of a ConfigMap. Source: the `setup.go` of CoreDNS' plugins.

mod corefile;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use hickory_proto::rr::Name;
use ipnet::IpNet;

pub use self::corefile::parse_corefile;
use super::{
    Block, Custom, Forward, Scope,
    error::{Error, Fault, expected},
    is_within,
    rewrite::Rewrite,
    syntax::{self, Directive},
};
use crate::dns::{
    hosts::{Hosts, absolute},
    upstream::{Stub, Target},
};

/// The limit on zones and directives together, because a query may be compared with each.
const MAX_RULES: usize = 1024;
const MAX_HOSTS: usize = 10_000;
const MAX_IGNORED: usize = 16;
/// CoreDNS' limit for one `forward`, and its default TTL for `hosts` in seconds.
const MAX_SERVERS: usize = 15;
const HOSTS_TTL: u32 = 3600;

/// The facts about the cluster that a configuration depends on.
pub struct Cluster {
    /// The cluster domain.
    pub domain: String,
    /// The address of the cluster DNS.
    pub dns: IpAddr,
    /// The ranges of pods and Services.
    pub ranges: Vec<IpNet>,
    /// This node's addresses in the pod network, from which servers in `ranges` are queried.
    pub sources: Vec<IpAddr>,
}

/// Returns the configuration in a ConfigMap's data, and the first few parts that it ignores.
///
/// # Errors
/// The first malformed line or exceeded limit.
pub fn parse(files: &BTreeMap<String, String>, cluster: &Cluster) -> Result<(Custom, Vec<Error>), Error> {
    run(files, cluster, Parser::all)
}

fn run<'a>(
    files: &'a BTreeMap<String, String>,
    cluster: &'a Cluster,
    read: fn(&mut Parser<'a>) -> Result<Custom, Fault>,
) -> Result<(Custom, Vec<Error>), Error> {
    let mut parser = Parser {
        files,
        cluster,
        key: "",
        line: 1,
        rules: 0,
        hosts: 0,
        used: BTreeSet::new(),
        ignored: Vec::new(),
    };
    match read(&mut parser) {
        Ok(custom) => Ok((custom, parser.ignored)),
        Err(fault) => Err(parser.locate(fault)),
    }
}

struct Parser<'a> {
    files: &'a BTreeMap<String, String>,
    cluster: &'a Cluster,
    /// The key and line that are being parsed.
    key: &'a str,
    line: usize,
    /// The rules and host names so far, which count towards the limits.
    rules: usize,
    hosts: usize,
    /// The keys that have been read.
    used: BTreeSet<&'a str>,
    ignored: Vec<Error>,
}

impl<'a> Parser<'a> {
    fn all(&mut self) -> Result<Custom, Fault> {
        let files = self.files;
        let mut custom = Custom::default();
        for key in files.keys() {
            if key.ends_with(".override") {
                let directives = self.open(key)?;
                self.fill(&mut custom.root, &[Name::root()], &directives)?;
            } else if key.ends_with(".server") {
                for server in self.open(key)? {
                    self.server(&mut custom, &server)?;
                }
            }
        }
        for key in files.keys() {
            if !self.used.contains(key.as_str()) {
                self.key = key.as_str();
                self.line = 1;
                self.ignore(Fault::UnusedKey);
            }
        }
        Ok(custom)
    }

    fn open(&mut self, key: &'a str) -> Result<Vec<Directive<'a>>, Fault> {
        let files = self.files;
        self.key = key;
        self.used.insert(key);
        syntax::parse(&files[key]).map_err(|(line, fault)| {
            self.line = line;
            fault
        })
    }

    fn server(&mut self, custom: &mut Custom, server: &Directive<'a>) -> Result<(), Fault> {
        self.line = server.line;
        if server.words[0] == "import" || server.words[0].starts_with('(') {
            self.unsupported(server.words[0]);
            return Ok(());
        }
        if server.block.is_empty() {
            return Err(expected("ZONE { DIRECTIVES }", &server.words.join(" ")));
        }
        let mut zones = Vec::new();
        for word in server.words.iter().flat_map(|word| word.split_terminator(',')) {
            let zone = word.trim_start_matches("dns://").trim_end_matches(":53");
            if zone.contains(':') && zone.parse::<IpNet>().is_err() {
                // The zone names another port or protocol.
                self.unsupported(word);
            } else {
                zones.extend(self.zones(&[zone])?);
            }
        }
        if zones.iter().any(Name::is_root) {
            return self.fill(&mut custom.root, &zones, &server.block);
        }
        if let Some((zone, _)) = custom.zones.iter().find(|(zone, _)| zones.contains(zone)) {
            return Err(Fault::Duplicate(zone.to_ascii()));
        }
        if !zones.is_empty() {
            let mut block = Block::default();
            self.fill(&mut block, &zones, &server.block)?;
            let block = Arc::new(block);
            custom
                .zones
                .extend(zones.into_iter().map(|zone| (zone, Arc::clone(&block))));
        }
        Ok(())
    }

    fn fill(&mut self, block: &mut Block, zones: &[Name], directives: &[Directive<'a>]) -> Result<(), Fault> {
        for directive in directives {
            self.line = directive.line;
            self.count_rule()?;
            match directive.words[0] {
                "hosts" => block.hosts.push(self.hosts(zones, directive)?),
                "forward" => block.forwards.extend(self.forward(zones, directive)?),
                "rewrite" => block.rewrites.extend(self.rewrite(directive)?),
                // Ignoring `acl` or `view` would open the block to every pod, and an imported snippet may
                // hold either.
                name @ ("acl" | "view" | "import") => return Err(Fault::Unsupported(name.to_owned())),
                // Nearly every example has these directives, and they change no answer.
                "cache" | "errors" | "loadbalance" | "loop" | "reload" => {}
                "kubernetes" if directive.words.contains(&self.cluster.domain.as_str()) => {}
                other => self.unsupported(other),
            }
        }
        Ok(())
    }

    fn hosts(&mut self, zones: &[Name], directive: &Directive<'a>) -> Result<(Scope, Hosts), Fault> {
        let zones = if directive.words.len() > 2 {
            self.zones(&directive.words[2..])?
        } else {
            zones.to_vec()
        };
        let mut hosts = Hosts::new(HOSTS_TTL);
        let mut except = Vec::new();
        let reverse = !directive
            .block
            .iter()
            .any(|option| option.words[0] == "no_reverse");
        // A hosts file must be a key of the ConfigMap; files of the node are never read.
        if let Some(&path) = directive.words.get(1) {
            let file = path.rsplit('/').next().unwrap_or(path);
            let key = self.key;
            if self.files.contains_key(file) {
                for entry in self.open(file)? {
                    self.host(&mut hosts, &zones, &entry, reverse)?;
                }
                self.key = key;
            } else if file != "NodeHosts" && (path.starts_with('/') || directive.block.is_empty()) {
                self.ignore(Fault::NoFile(path.to_owned()));
            }
        } else if directive.block.is_empty() {
            self.ignore(Fault::NoFile("/etc/hosts".to_owned()));
        }
        for option in &directive.block {
            self.line = option.line;
            match option.words.as_slice() {
                ["fallthrough"] => except = vec![Name::root()],
                ["fallthrough", rest @ ..] => except = self.zones(rest)?,
                ["ttl", seconds] => {
                    hosts.ttl = seconds
                        .parse::<u16>()
                        .map_err(|_| expected("seconds up to 65535", seconds))?
                        .into()
                }
                ["no_reverse"] | ["reload", _] => {}
                _ => self.host(&mut hosts, &zones, option, reverse)?,
            }
        }
        Ok((Scope { zones, except }, hosts))
    }

    /// Adds a line of a hosts file. A bad line does not spoil the others.
    fn host(
        &mut self,
        hosts: &mut Hosts,
        zones: &[Name],
        entry: &Directive<'a>,
        reverse: bool,
    ) -> Result<(), Fault> {
        self.line = entry.line;
        let names = &entry.words[1..];
        self.hosts += names.len().max(1);
        if self.hosts > MAX_HOSTS {
            return Err(Fault::TooMany(MAX_HOSTS, "host names"));
        }
        let (Ok(address), [_, ..]) = (entry.words[0].parse::<IpAddr>(), names) else {
            self.ignore(expected("ADDRESS NAME...", &entry.words.join(" ")));
            return Ok(());
        };
        for word in names {
            match absolute(word).filter(|name| is_within(zones, name) && !word.contains('*')) {
                Some(name) if reverse => hosts.insert(name, address),
                Some(name) => hosts.insert_without_ptr(name, address),
                None => self.ignore(expected("a name in the block's zones, without wildcards", word)),
            }
        }
        Ok(())
    }

    fn forward(&mut self, zones: &[Name], directive: &Directive<'a>) -> Result<Option<Forward>, Fault> {
        let words = &directive.words;
        if words.len() < 3 {
            return Err(expected("forward ZONE SERVER...", &words.join(" ")));
        }
        if words.len() - 2 > MAX_SERVERS {
            return Err(Fault::TooMany(MAX_SERVERS, "servers"));
        }
        let mut scope = Scope {
            zones: self.zones(&words[1..2])?,
            except: Vec::new(),
        };
        let domain = absolute(&self.cluster.domain);
        if zones
            .iter()
            .chain(&scope.zones)
            .any(|zone| is_within(domain.as_slice(), zone))
        {
            self.ignore(Fault::ClusterDomain);
        }
        let mut targets = Vec::new();
        let mut to_host = false;
        for &word in &words[2..] {
            if word == "/etc/resolv.conf" {
                to_host = true;
            } else {
                targets.extend(self.target(word)?);
            }
        }
        if to_host && !targets.is_empty() {
            self.unsupported("/etc/resolv.conf beside addresses");
        }
        let mut is_sequential = false;
        for option in &directive.block {
            self.line = option.line;
            match option.words[0] {
                "except" => scope.except.extend(self.zones(&option.words[1..])?),
                "policy" => is_sequential = option.words.contains(&"sequential"),
                "expire" | "health_check" | "max_concurrent" | "max_fails" | "prefer_udp" => {}
                other => self.unsupported(other),
            }
        }
        let stub = (!targets.is_empty()).then(|| Arc::new(Stub::new(targets, is_sequential)));
        Ok((to_host || stub.is_some()).then_some((scope, stub)))
    }

    /// Parses a server's address. `tls://` is an error, so that its queries do not go out in clear text
    /// unnoticed.
    fn target(&mut self, word: &str) -> Result<Option<Target>, Fault> {
        let text = word.trim_start_matches("dns://");
        let address = text
            .parse::<IpAddr>()
            .map(|ip| SocketAddr::new(ip, 53))
            .or_else(|_| text.parse::<SocketAddr>());
        let address = address.map_err(|_| expected("IP, IP:PORT or /etc/resolv.conf", word))?;
        let ip = address.ip().to_canonical();
        let cluster = self.cluster;
        // Pods in the host's network reach this server in 127.53.0.0/16.
        if ip == cluster.dns || matches!(ip, IpAddr::V4(ip) if ip.octets().starts_with(&[127, 53])) {
            self.ignore(Fault::Loop(address));
            return Ok(None);
        }
        let is_inside = cluster.ranges.iter().any(|range| range.contains(&ip));
        let source = cluster
            .sources
            .iter()
            .copied()
            .find(|own| is_inside && own.is_ipv4() == address.is_ipv4());
        Ok(Some(Target { address, source }))
    }

    fn rewrite(&mut self, directive: &Directive<'a>) -> Result<Option<Rewrite>, Fault> {
        let in_block = directive.block.iter().flat_map(|line| &line.words);
        let words: Vec<&str> = directive.words[1..].iter().chain(in_block).copied().collect();
        let (continues, rule) = match words.as_slice() {
            ["continue", rule @ ..] => (true, rule),
            ["stop", rule @ ..] => (false, rule),
            rule => (false, rule),
        };
        match rule {
            ["name", from, to] => Rewrite::new("exact", from, to, continues).map(Some),
            ["name", kind, from, to, rest @ ..] => {
                // The `answer` options are needless, because answers always get the name that was asked for.
                if !matches!(rest, [] | ["answer", "auto"] | ["answer", "name", _, _]) {
                    self.unsupported(&rest.join(" "));
                }
                Rewrite::new(kind, from, to, continues).map(Some)
            }
            [] | ["name", ..] => Err(expected("name [TYPE] FROM TO", &rule.join(" "))),
            [field, ..] => {
                self.unsupported(&format!("rewrite {field}"));
                Ok(None)
            }
        }
    }

    /// Parses zones. A CIDR stands for the reverse zones that cover it.
    fn zones(&mut self, words: &[&str]) -> Result<Vec<Name>, Fault> {
        let mut zones = Vec::new();
        for word in words {
            let Ok(range) = word.parse::<IpNet>() else {
                self.count_rule()?;
                match absolute(word) {
                    Some(zone) if !word.contains('*') => zones.push(zone),
                    _ => return Err(expected("a zone", word)),
                }
                continue;
            };
            let bits: u8 = if range.addr().is_ipv4() { 8 } else { 4 };
            let labels = range.prefix_len().div_ceil(bits);
            for part in range.subnets(labels * bits).into_iter().flatten() {
                self.count_rule()?;
                zones.push(Name::from(part.network()).trim_to(usize::from(labels) + 2));
            }
        }
        Ok(zones)
    }

    fn count_rule(&mut self) -> Result<(), Fault> {
        self.rules += 1;
        if self.rules > MAX_RULES {
            return Err(Fault::TooMany(MAX_RULES, "zones and directives"));
        }
        Ok(())
    }

    fn unsupported(&mut self, what: &str) {
        self.ignore(Fault::Unsupported(what.to_owned()));
    }

    fn ignore(&mut self, fault: Fault) {
        if self.ignored.len() < MAX_IGNORED {
            let error = self.locate(fault);
            self.ignored.push(error);
        }
    }

    fn locate(&self, fault: Fault) -> Error {
        Error {
            key: self.key.to_owned(),
            line: self.line,
            fault,
        }
    }
}

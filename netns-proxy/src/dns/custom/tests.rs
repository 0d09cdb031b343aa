use std::net::IpAddr;

use super::*;
use crate::dns::{ServiceRecord, hosts::absolute};

const WEB: &str = "web.default.svc.cluster.local";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn cluster() -> Cluster {
    Cluster {
        domain: "cluster.local".into(),
        dns: ip("10.96.0.10"),
        ranges: vec!["10.96.0.0/16".parse().unwrap()],
        sources: vec![ip("10.42.0.1")],
    }
}

fn load(files: &[(&str, &str)]) -> Result<(Custom, Vec<Error>), Error> {
    let files = files.iter().map(|&(key, text)| (key.to_owned(), text.to_owned()));
    parse(&files.collect(), &cluster())
}

/// Describes the outcome of a query in a cluster with one Service, and with nodes that try to take its names.
fn ask(custom: &Custom, name: &str) -> String {
    let mut zone = Zone::new("cluster.local").unwrap();
    zone.set(
        "default/web",
        Some(ServiceRecord {
            addresses: vec![ip("10.96.0.7")],
            ..ServiceRecord::default()
        }),
    );
    let mut nodes = Hosts::new(60);
    for (name, address) in [("n1", "192.0.2.100"), (WEB, "192.0.2.101"), ("n3", "10.96.0.7")] {
        nodes.insert(absolute(name).unwrap(), ip(address));
    }
    let (name, kind) = match name.parse::<IpAddr>() {
        Ok(address) => (Name::from(address), RecordType::PTR),
        Err(_) => (absolute(name).unwrap(), RecordType::A),
    };
    let Some(route) = custom.route(&zone, &nodes, &name, kind) else {
        return "fails".into();
    };
    match (route.answer, route.stub) {
        (Answer::Records { answers, .. }, _) => {
            assert!(answers.iter().all(|record| record.name == name));
            answers.iter().map(|record| record.data.to_string()).collect()
        }
        (_, Some(stub)) => match stub.targets[0].source {
            Some(source) => format!("{} from {source}", stub.targets[0].address),
            None => stub.targets[0].address.to_string(),
        },
        (Answer::Elsewhere, None) => format!("host {}", route.name),
        (other, None) => format!("{other:?}"),
    }
}

#[track_caller]
fn check(files: &[(&str, &str)], cases: &[(&str, &str)]) {
    let (custom, ignored) = load(files).unwrap();
    assert!(ignored.is_empty(), "{ignored:?}");
    for &(name, expected) in cases {
        assert_eq!(ask(&custom, name), expected, "{name} in {files:?}");
    }
}

#[test]
fn hosts_are_read_however_the_text_was_saved() {
    let plain = "home.test:53 {\n hosts {\n 192.0.2.1 nas.home.test\n 2001:db8::1 six.home.test\n }\n}";
    for text in [
        plain.to_owned(),
        format!("\u{feff}{}", plain.replace('\n', "\r\n\r\n")),
        plain.replace('\n', " # comment\r"),
        plain.replace(' ', "\t\u{a0}"),
        plain.replace('\n', "# a \"comment {\n"),
        plain.replace("nas.home.test", "\"NAS.home.test.\""),
        plain.replace("home.test:53 ", "other.test,\ndns://home.test\n"),
        plain.replace("{\n", "{").replace("\n }\n", " } "),
    ] {
        check(
            &[("a.server", &text)],
            &[
                ("Nas.home.test", "192.0.2.1"),
                ("six.home.test", ""),
                ("no.home.test", "fails"),
            ],
        );
    }
}

#[test]
fn hosts_come_from_other_keys_and_fall_through() {
    check(
        &[
            (
                "a.override",
                "hosts /etc/coredns/custom/lan test {\nfallthrough b.test\n}",
            ),
            ("lan", "192.0.2.1 a.test"),
        ],
        &[
            ("a.test", "192.0.2.1"),
            ("192.0.2.1", "a.test."),
            ("b.test", "host b.test."),
            ("c.test", "fails"),
        ],
    );
}

#[test]
fn the_longest_zone_chooses_the_servers() {
    let servers = "a.test 198.51.100.0/25 {\nerrors\ncache 30\nforward . 192.0.2.1 {\nexcept x.a.test\n}\n}\n\
                   b.a.test { forward . 10.96.0.53:8600 }\nc.test { forward . /etc/resolv.conf }";
    check(
        &[("a.server", servers), ("b.override", "forward . 192.0.2.2")],
        &[
            ("w.a.test", "192.0.2.1:53"),
            ("198.51.100.127", "192.0.2.1:53"),
            ("198.51.100.128", "192.0.2.2:53"),
            ("x.a.test", "192.0.2.2:53"),
            ("w.b.a.test", "10.96.0.53:8600 from 10.42.0.1"),
            ("c.test", "host c.test."),
            ("no.cluster.local", "NoName"),
        ],
    );
}

#[test]
fn each_rewrite_applies_once_and_answers_keep_the_name_asked_for() {
    for (rule, expected) in [
        ("name web.a.test web.default.svc.cluster.local", "10.96.0.7"),
        (
            "name suffix .a.test .default.svc.cluster.local answer auto",
            "10.96.0.7",
        ),
        (
            "stop {\nname regex (.*)\\.a\\.test {1}.default.svc.cluster.local\nanswer name x y\n}",
            "10.96.0.7",
        ),
        (
            "name prefix web www\nrewrite name substring a b",
            "host www.a.test.",
        ),
        (
            "continue name prefix web www\nrewrite name substring a a.a",
            "host www.a.a.test.",
        ),
        ("name regex (.*) {1}.x", "fails"),
    ] {
        check(
            &[("a.override", &format!("rewrite {rule}"))],
            &[("WEB.a.test", expected)],
        );
    }
}

#[test]
fn neither_wide_rules_nor_nodes_take_the_names_of_services() {
    check(
        &[("a.server", "n1 { forward . 192.0.2.1 }")],
        &[("n1", "192.0.2.1:53")],
    );
    let hosts = ("a.override", "hosts { 192.0.2.1 a.test }");
    for file in [
        hosts,
        ("a.override", "rewrite name regex .* a.test"),
        ("a.server", "local { forward . 192.0.2.1 }"),
    ] {
        check(&[file], &[(WEB, "10.96.0.7"), ("10.96.0.7", &format!("{WEB}."))]);
    }
    check(
        &[hosts],
        &[
            ("b.test", "host b.test."),
            ("n1", "192.0.2.100"),
            ("192.0.2.100", "n1."),
        ],
    );
}

#[test]
fn what_is_ignored_is_reported_and_the_rest_applies() {
    for (key, text, expected) in [
        (
            "b.override",
            "\ntemplate IN A {\nanswer \"{{ .Name }} \\\" #\"\n}",
            "line 2: \"template\"",
        ),
        ("b.override", "rewrite type AAAA A", "rewrite type"),
        ("b.override", "forward . 10.96.0.10", "itself"),
        ("b.override", "hosts /etc/hosts", "not a key"),
        ("b.override", "hosts { b.test 192.0.2.2 }", "ADDRESS NAME"),
        ("b.server", "b.test:5353 { forward . 192.0.2.2 }", "5353"),
        (
            "b.server",
            "cluster.local { forward . 192.0.2.2 }",
            "never forwarded",
        ),
        ("Corefile", "", "neither"),
    ] {
        let (custom, ignored) = load(&[("a.override", "hosts { 192.0.2.1 a.test }"), (key, text)]).unwrap();
        assert!(ignored[0].to_string().contains(expected), "{ignored:?}");
        assert_eq!(ask(&custom, "a.test"), "192.0.2.1");
        assert_eq!(ask(&custom, "b.test"), "host b.test.");
    }
}

#[test]
fn malformed_or_oversized_text_is_refused_with_its_place() {
    let cases: [(&str, &str); 12] = [
        ("a { acl { block } }", "acl"),
        ("(guard) { acl { block } }\na { import guard }", "import"),
        ("\na {\nlog\n", "a.server, line 2: unmatched '{'"),
        ("a{\nlog\n}", "line 3: unmatched '}'"),
        ("a { log \" }", "unmatched"),
        ("a { log }\na:53 { log }", "already"),
        ("a { forward . tls://192.0.2.1 }", "tls://"),
        ("a { rewrite name regex (a{999}){999} b }", "regular expression"),
        (&"a { ".repeat(9999), "nested"),
        (&"a ".repeat(50_001), "words"),
        (&format!("a {{ {} }}", "log\n".repeat(1024)), "directives"),
        (
            &format!("a {{ hosts {{ ::1 {} }} }}", "a ".repeat(10_001)),
            "host names",
        ),
    ];
    for (text, expected) in cases {
        let error = load(&[("a.server", text)]).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_corefile_applies_below_the_custom_keys_and_names_what_it_cannot_do() {
    let corefile =
        |text: &str| parse_corefile(&[("Corefile".into(), text.into())].into(), &cluster()).unwrap();
    let (base, ignored) = corefile(
        ".:53 {\nhealth {\nlameduck 5s\n}\nready\nprometheus :9153\nkubernetes cluster.local in-addr.arpa\n\
         import custom/*.override\nhosts {\n192.0.2.1 a.test b.test\n}\nforward . 192.0.2.53\n}\n\
         corp.test:53 {\nforward . 192.0.2.54\n}\nlab.test {\nforward . 192.0.2.55\n}\nimport custom/*.server",
    );
    assert!(ignored.is_empty(), "{ignored:?}");
    let keys = [
        ("a.override", "hosts {\n192.0.2.2 b.test\n}"),
        ("a.server", "lab.test {\nforward . 192.0.2.56\n}"),
    ];
    let both = load(&keys).unwrap().0.over(base);
    for (name, answer) in [
        ("a.test", "192.0.2.1"),
        ("b.test", "192.0.2.2"),
        ("c.test", "192.0.2.53:53"),
        ("x.corp.test", "192.0.2.54:53"),
        ("x.lab.test", "192.0.2.56:53"),
        (WEB, "10.96.0.7"),
    ] {
        assert_eq!(ask(&both, name), answer, "{name}");
    }
    let (_, ignored) = corefile(".:53 {\nkubernetes cluster.local internal\ntemplate IN A test\n}");
    assert_eq!(Vec::from_iter(ignored.iter().map(|error| error.line)), [2, 3, 1]);
}

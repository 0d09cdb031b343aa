//! Tests of the reader of `registries.yaml`.

use super::*;
use crate::Credentials;

fn parsed(text: &str) -> Registries {
    parse(text, "/nowhere".as_ref()).unwrap()
}

fn refusal(text: &str) -> String {
    parse(text, "/nowhere".as_ref()).unwrap_err().to_string()
}

fn basic(user: &str, password: &str) -> Credentials {
    Credentials::Basic(user.into(), password.into())
}

#[test]
fn any_part_may_be_empty() {
    for text in [
        "",
        "# nothing\n",
        "---\nmirrors:\nconfigs:\nauths: null\n---\n",
        "mirrors:\n  '*':\nconfigs:\n  a.test:\n    tls:\n      ca_file:\n",
        "mirrors:\n  a.test:\n    endpoint:\n      -\n",
    ] {
        assert!(parsed(text).warnings.is_empty(), "{text}");
    }
}

#[test]
fn a_login_stays_text() {
    for text in ["0123", "1e3", "0x10", "1.20", "1_000", "no", "True", ".inf"] {
        let registries = parsed(&format!(
            "configs: {{a.test: {{auth: {{username: {text}, password: {text}}}}}}}"
        ));
        assert_eq!(registries.logins.lookup("a.test", "app"), [basic(text, text)]);
    }
}

#[test]
fn every_boolean_of_yaml_is_a_switch() {
    for (text, is_on) in [
        ("yes", true),
        ("True", true),
        ("'tRue'", true),
        ("off", false),
        ("", false),
    ] {
        let registries = parsed(&format!(
            "configs:\n  a.test:\n    tls:\n      insecure_skip_verify: {text}"
        ));
        assert_eq!(registries.tls[0].1.skips_verification, is_on, "{text}");
    }
}

#[test]
fn endpoints_keep_their_order_and_rewrites_are_sorted() {
    let registries =
        parsed("mirrors: {a.test: {endpoint: [c.test, b.test], rewrite: {'^x': 1, '^(x)': 02}}}");
    let mirrors = &registries.mirrors[0].1;
    assert_eq!(mirrors.endpoints, ["c.test", "b.test"]);
    assert_eq!(mirrors.rewrite("x/app"), "02/app");
}

#[test]
fn hosts_share_a_login_through_an_anchor() {
    let registries = parsed(
        "configs:\n  a.test: {auth: &login {username: a, password: p}}\n  \
         b.test: {auth: {username: b, <<: *login}}",
    );
    assert_eq!(registries.logins.lookup("b.test", "app"), [basic("b", "p")]);
}

#[test]
fn auths_is_accepted_and_has_no_effect() {
    let registries = parsed("auths:\n  https://a.test: {username: me, password: p}");
    assert_eq!(registries.logins.lookup("a.test", "app"), []);
    assert!(registries.warnings[0].starts_with("line 1: auths: ignored"));
}

#[test]
fn a_password_without_a_username_is_reported() {
    let registries = parsed("configs:\n  a.test:\n    auth:\n      username:\n      password: p");
    assert_eq!(
        registries.warnings,
        [r#"line 5: configs."a.test".auth.password: ignored, because the login has no username"#]
    );
}

#[test]
fn encodings_and_line_ends_change_nothing_and_paths_start_at_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("registries.yaml");
    let authority = dir.path().join("ca.crt");
    std::fs::write(&authority, "").unwrap();
    let text = "\u{feff}configs:\r\n  a.test:\r\n    tls:\r\n      ca_file: ca.crt  \r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [Vec::from(text), utf16] {
        std::fs::write(&path, bytes).unwrap();
        let registries = Registries::read(&path).unwrap();
        assert_eq!(registries.tls[0].1.authority.as_ref(), Some(&authority));
    }
    std::fs::write(&path, "configs:\n\u{a0}\u{a0}a.test:\n").unwrap();
    let message = Registries::read(&path).unwrap_err().to_string();
    assert!(message.ends_with("line 2 has a no-break space"), "{message}");
}

#[test]
fn a_path_may_begin_with_the_home_directory() {
    let expected = std::env::home_dir().unwrap().join("absent/ca.crt");
    for home in ["~", "$HOME", "${HOME}"] {
        let text = format!("configs:\n  a.test:\n    tls:\n      ca_file: {home}/absent/ca.crt");
        let error = parse(&text, "/nowhere".as_ref()).unwrap_err();
        assert!(matches!(error, RegistriesError::Open { path, .. } if path == expected));
    }
}

#[test]
fn a_mistake_is_named_with_its_line_and_key() {
    for (text, start) in [
        ("mirrors:\n\ta.test:", "line 2: invalid YAML in mirrors: a tab"),
        ("mirror:", r#"line 1: unknown key "mirror" in the file"#),
        (
            "configs:\na.test:5000:\n  tls:",
            r#"line 2: unknown key "a.test:5000" in the file"#,
        ),
        (
            "mirrors:\n  a.test:\n    endpoints: [b.test]",
            r#"line 3: unknown key "endpoints" in mirrors."a.test"; the valid keys are endpoint, rewrite"#,
        ),
        (
            "configs:\n  a.test:\n    auth:\n      password: p\n      user: me",
            r#"line 5: unknown key "user" in configs."a.test".auth"#,
        ),
        (
            "mirrors:\n  a.test:\n    endpoint: b.test",
            r#"line 3: mirrors."a.test".endpoint must be a list, but it is text"#,
        ),
        (
            "configs: {a.test: {tls: {insecure_skip_verify: 1}}}",
            r#"line 1: configs."a.test".tls.insecure_skip_verify must be true or false"#,
        ),
        (
            "mirrors:\n  a.test:\n  a.test:",
            r#"line 3: mirrors."a.test": the key is already set in line 2"#,
        ),
        ("mirrors:\n---\nconfigs:", "line 3: the file: a second document"),
        (
            "mirrors: {a.test: {rewrite: {'(': b}}}",
            r#"line 1: mirrors."a.test".rewrite: regex"#,
        ),
        (
            "configs: {a.test: {tls: {ca_file: absent.pem}}}",
            r#"line 1: configs."a.test".tls.ca_file: read "/nowhere/absent.pem""#,
        ),
        (
            "configs:\n  a.test:\n    tls:\n      ca_file: $CERTS/ca.crt",
            r#"line 4: configs."a.test".tls.ca_file: cannot expand $CERTS"#,
        ),
        (
            "configs: {a.test: {tls: {cert_file: /dev/null}}}",
            r#"line 1: configs."a.test".tls: give both"#,
        ),
    ] {
        let message = refusal(text);
        assert!(message.starts_with(start), "{message}");
    }
}

#[test]
fn no_mistake_reveals_a_password() {
    let in_login = [
        ("password:hunter2", "put a space after `password:`"),
        ("password:hunter2\n      username: me", "a space after"),
        ("username: me\n      password:hunter2\n", "a space after"),
        ("{password:hunter2}", "put a space after the colon"),
        ("{passwd:hunter2}", "unknown key"),
        ("{password hunter2}", "unknown key"),
        ("{hunter2}", "unknown key"),
        ("{password: a,hunter2}", "contains a comma"),
        ("{password: a,hunter2: b}", "contains a comma"),
        ("password:hunter2: [", "invalid YAML"),
        ("password: *hunter2", "auth.password: the alias"),
        ("password: @hunter2", "in quotes"),
        ("password: 'hunter2", "invalid YAML"),
        ("password: {hunter2}", "password must be text"),
        ("auth: hunter2", "base64"),
    ];
    let in_login =
        in_login.map(|(text, words)| (format!("configs:\n  a.test:\n    auth:\n      {text}"), words));
    let elsewhere = [
        ("configs: {a.test: {password:hunter2}}", "put a space"),
        ("configs: {password:hunter2}", "expected HOST"),
        ("configs: {'me:hunter2@a.test': {}}", "credentials do not belong"),
        (
            "mirrors: {a.test: {endpoint: ['https://me:hunter2@b.test']}}",
            "credentials do not belong",
        ),
        (
            "configs: {'*': {auth: {username: me, password: hunter2}}}",
            "needs the name of its host",
        ),
    ];
    let elsewhere = elsewhere.map(|(text, words)| (text.to_owned(), words));
    for (text, words) in in_login.into_iter().chain(elsewhere) {
        let message = refusal(&text);
        assert!(
            message.contains(words) && !message.contains("hunter2"),
            "{text}: {message}"
        );
    }
}

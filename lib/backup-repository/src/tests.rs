use std::fs;

use super::*;

fn define(location: &str, more: &[(&str, &str)]) -> Result<Definition, Error> {
    let data = [
        (key::LOCATION, location),
        (key::PASSWORD, "secret\r\n"),
        (key::ACCESS_KEY, "a"),
        (key::SECRET_KEY, "s"),
    ];
    Definition::parse(
        data.iter()
            .chain(more)
            .map(|&(key, value)| (key, value.into()))
            .collect(),
    )
}

#[test]
fn a_location_is_an_absolute_path_or_a_bucket_over_tls() {
    for text in ["/mnt/b", "s3:https://s3.test/b", "s3:http://[::1]:9000/b/c/d"] {
        assert_eq!(define(text, &[]).unwrap().location.to_string(), text);
    }
    assert_eq!(
        define("s3:s3.test/b/", &[]).unwrap().location.to_string(),
        "s3:https://s3.test/b"
    );
    for text in [
        "b",
        "sftp:a:/b",
        "s3://b/c",
        "s3:s3.test",
        "s3:http://s3.test/b",
        "s3:a:b@s3.test/b",
        "s3:s3.test/b?c",
    ] {
        assert!(define(text, &[]).is_err(), "{text}");
    }
}

#[test]
fn a_limit_on_namespaces_fails_closed() {
    let limited = define("/b", &[(key::NAMESPACES, "a, b\n")]).unwrap();
    assert!(limited.admits("b") && !limited.admits("c"));
    assert!(!define("/b", &[(key::NAMESPACES, "")]).unwrap().admits("a"));
    assert!(matches!(
        define("/b", &[("SKIFF_NAMESPACE", "a")]),
        Err(Error::UnknownKey(_))
    ));
}

#[test]
fn a_node_stays_in_the_directory_of_its_claim() {
    assert!(Operation::Write("n/c/data/ab/abcd".into()).is_within("n/c", true));
    assert!(!Operation::Delete("n/c/config".into()).is_within("n/c", false));
    assert!(!Operation::Write(MARKER.into()).is_within("n/c", true));
    for path in [
        "",
        "n",
        "n/cc/config",
        "n/c/../d/config",
        "n/c/%2e%2e/d",
        "n/c/a?acl",
        "n/c//a",
        "n/c/a\\b",
    ] {
        assert!(!Operation::Read(path.into()).is_within("n/c", true), "{path}");
    }
}

#[test]
fn the_derivation_of_keys_does_not_change() {
    let root = define("/b", &[(key::ID, &"0".repeat(64))])
        .unwrap()
        .root_key()
        .unwrap();
    assert_eq!(root.marker().check, "7233a90e9d0eddab874dce08ca3aa066");
    assert_eq!(
        root.claim_key("n/c").master()["encrypt"],
        "rVlqJlIOk7CEQrh3MVAG74oZKgimX750bIuITnYJvEo="
    );
}

#[test]
fn only_the_repository_that_was_added_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let at = |more: &[_]| define(dir.path().to_str().unwrap(), more).unwrap();
    let mut first = at(&[]);
    assert!(first.initialize().unwrap());
    assert!(!at(&[]).initialize().unwrap());
    assert!(matches!(
        at(&[(key::PASSWORD, "other")]).initialize(),
        Err(Error::WrongPassword(_))
    ));
    fs::rename(dir.path().join(MARKER), dir.path().join("file")).unwrap();
    assert!(matches!(first.initialize(), Err(Error::NoMarker(_))));
    assert!(matches!(at(&[]).initialize(), Err(Error::NotEmpty(_))));
    fs::rename(dir.path().join("file"), dir.path().join(format!("{MARKER}.tmp"))).unwrap();
    assert!(at(&[]).initialize().unwrap());
    assert!(matches!(first.initialize(), Err(Error::OtherRepository(_))));

    rustix::fs::chmod(dir.path(), 0o2770.into()).unwrap();
    first.store().unwrap().write("a/b/config", "x".into()).unwrap();
    assert_eq!(
        rustix::fs::stat(dir.path().join("a/b")).unwrap().st_mode & 0o7777,
        0o2770
    );

    let outside = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(&outside, dir.path().join("n")).unwrap();
    assert!(first.store().unwrap().write("n/config", "x".into()).is_err());
}

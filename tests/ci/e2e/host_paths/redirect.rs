//! Host paths that a rootless user cannot create.

use std::fs;

use anyhow::Result;
use skiff_tests::{User, eventually};

use super::{has_event, in_pod, mounting, on_host, on_own_machine, start};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_redirected_path_persists_and_hides_nothing;
}

fn a_redirected_path_persists_and_hides_nothing(user: User) -> Result<()> {
    on_own_machine(user, "", |host| {
        on_host(
            "mkdir /var/lib/disk /var/log/journal; mkdir -m 700 /var/lib/closed; echo first >/var/log/syslog
             echo 'LABEL=a /var/lib/disk ext4 nofail' >/etc/fstab",
        )?;
        let ns = host.namespace()?;
        let place = host.data_dir().join("agent/host/var/lib/app");
        let said = place.to_string_lossy();
        start(
            &ns,
            "writer",
            &[("/var/lib/app", "/app", "None"), ("/", "/host", "None")],
        )?;
        has_event(&ns, "writer", &["HostPathRedirected", &said])?;
        in_pod(
            &ns,
            "writer",
            "mkdir /app/db; echo data >/host/var/lib/app/db/file",
        )?;
        let mut reader = mounting(&ns, "reader", &[("/var/lib/app/db", "/db", "None")])?;
        reader["spec"]["volumes"][0]["hostPath"]["type"] = "Directory".into();
        ns.apply(&[reader])?;
        ns.wait_ready("reader")?;
        same(&*in_pod(&ns, "reader", "cat /db/file")?, "data\n")?;

        // The mirror of /var/log follows a rotation.
        on_host("cd /var/log; mv syslog syslog.1; echo second >syslog; echo third >journal/new")?;
        let read = "cd /host/var/log; test ! -L journal; cat syslog.1 syslog journal/new containers/reader_*";
        eventually("the host's logs", || {
            same(&*in_pod(&ns, "writer", read)?, "first\nsecond\nthird\n")
        })?;

        for (name, reason) in [
            ("disk", "is in /etc/fstab but is not mounted"),
            ("closed", "Permission denied"),
        ] {
            ns.apply(&[mounting(
                &ns,
                name,
                &[(&format!("/var/lib/{name}/a"), "/a", "None")],
            )?])?;
            has_event(&ns, name, &["FailedMount", reason])?;
        }
        on_host("mkdir /var/lib/app; touch /var/lib/app/own")?;
        start(&ns, "later", &[("/var/lib/app", "/app", "None")])?;
        same(&*in_pod(&ns, "later", "ls /app")?, "own\n")?;
        has_event(&ns, "later", &["HostPathNoLongerRedirected", &said])?;

        drop(ns);
        has(
            &host.skiff("down --purge").succeeds()?,
            &["kept the hostPath volumes"],
        )?;
        same(&*fs::read_to_string(place.join("db/file"))?, "data\n")
    })
}

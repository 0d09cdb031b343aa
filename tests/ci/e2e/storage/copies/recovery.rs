//! Volumes after a restore of the control plane, as in `docs/guides/backup.md`.

use std::fs;

use anyhow::Result;
use rustix::process::Signal;
use skiff_tests::{User, eventually};

use super::{Site, files, in_writer, start_writer, volume, wait_status, wait_writer};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_restore_undoes_no_move_and_an_older_import_replaces_nothing;
}

fn a_restore_undoes_no_move_and_an_older_import_replaces_nothing(user: User) -> Result<()> {
    let site = Site::start(&[user, user])?;
    let server = &site.server;
    let first = &site.nodes[0];
    site.run(|ns| {
        let claim = format!("{}/data", ns.name());
        let [state, archive] = [server.home().join("state"), first.home().join("archive")]
            .map(|path| path.display().to_string());
        start_writer(ns, &["data"])?;
        let name = ns
            .kubectl("get pvc data -o jsonpath={.spec.volumeName}")
            .succeeds()?;
        in_writer(ns, "echo early >/v/data/mark")?;
        first.skiff(["volume", "export", &name, &archive]).succeeds()?;
        server.skiff(["backup", &state, "--objects-only"]).succeeds()?;
        volume(ns, "move data --to host-2").succeeds()?;
        wait_writer(ns, "host-2")?;
        in_writer(ns, "echo late >/v/data/mark")?;

        server.end("server", Signal::TERM)?;
        server.skiff("server reset --yes").succeeds()?;
        server.skiff(["restore", &state]).succeeds()?;
        server.serve("")?;
        let problem = |reason: &str| {
            let status = wait_status(ns, "data", reason, |status| {
                // A missing volume is reported at once, and its remedy when all nodes have reported.
                let first = &status["problems"][0];
                first["reason"] == reason && !first["message"].to_string().contains("still looking")
            })?;
            anyhow::Ok(status["problems"][0]["message"].to_string())
        };
        has(&problem("VolumeMissing")?, &["takes the newest, host-2"])?;

        first.skiff(["volume", "import", &name, &archive]).succeeds()?;
        has(
            &problem("VolumeDisputed")?,
            &["diverged from host-1", &format!("recover {claim} --from")],
        )?;
        has(&volume(ns, "recover data --yes").fails(1)?, &["Choose one"])?;
        has(
            &volume(ns, "recover data --from host-2 --yes").succeeds()?,
            &["recovered", "on host-2"],
        )?;
        wait_writer(ns, "host-2")?;
        same(in_writer(ns, "cat /v/data/mark")?.as_str(), "late\n")?;
        let aside = eventually("the import to be set aside", || files(first, "-aside-"))?;
        same(fs::read_to_string(aside.join("mark"))?.as_str(), "early\n")
    })
}

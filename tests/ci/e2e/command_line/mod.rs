//! The whole output of the everyday commands and of their errors. Each test compares a
//! [`transcript::Transcript`] with a file in `snapshots`.

mod one_cluster;
mod transcript;
mod two_clusters;
mod usage;

use anyhow::Result;
use skiff_tests::Host;

/// Builds the example's web server as `web.tar` in the host's home directory. The archive has no image name.
fn save_image(host: &Host) -> Result<()> {
    let dir = host.home().join("web").display().to_string();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../lib/hello-image.sh");
    host.run("bash", [script, &dir, "-"])?.succeeds()?;
    host.run("tar", format!("-cf {dir}.tar -C {dir}/layout ."))?
        .succeeds()?;
    host.user().own(&host.home().join("web.tar"))
}

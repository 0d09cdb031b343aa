//! `skiff image list`: the cluster's images, and then those that only this machine has.

use skiff_image::Image;
use skiff_protocol::image::Listed;

use crate::output::say;

pub fn print(cluster: &[Listed], local: &[Image]) {
    say!("{:<60} {:<14} {:>9}  NODES", "IMAGE", "ID", "SIZE");
    let is_copy = |image: &Image, listed: &Listed| image.id == listed.id || image.has_digest(&listed.digest);
    for listed in cluster {
        let copy = local.iter().find(|image| is_copy(image, listed));
        let (id, size) = copy.map_or((&listed.id, listed.size), |image| (&image.id, image.size));
        let nodes = if listed.nodes.is_empty() {
            "<none>".into()
        } else {
            listed.nodes.join(",")
        };
        let note = match (listed.is_dangling, listed.is_at_risk) {
            (true, _) => " (replaced)",
            (false, true) => " (at risk)",
            (false, false) => "",
        };
        for name in &listed.names {
            row(name, id, size, &format!("{nodes}{note}"));
        }
    }
    let unnamed = vec!["<none>".to_owned()];
    for image in local {
        let names = [&image.tags, &image.digests]
            .into_iter()
            .find(|names| !names.is_empty());
        for name in names.unwrap_or(&unnamed) {
            let is_stale = |listed: &Listed| {
                listed.is_dangling && image.origins.get(name) == Some(&skiff_image::Origin::Cluster)
            };
            let shows = |listed: &Listed| {
                is_copy(image, listed)
                    && (image.tags.is_empty() || listed.names.contains(name) || is_stale(listed))
            };
            if !cluster.iter().any(shows) {
                row(name, &image.id, image.size, "<local>");
            }
        }
    }
}

fn row(name: &str, id: &str, size: u64, nodes: &str) {
    let id = id.trim_start_matches("sha256:").get(..12).unwrap_or(id);
    let size = format!("{:.1}MB", size as f64 / 1e6);
    say!("{name:<60} {id:<14} {size:>9}  {nodes}");
}

//! The `clusterTrustBundle` source of a projected volume.

use k8s_openapi::api::{certificates::v1::ClusterTrustBundle, core::v1::ClusterTrustBundleProjection};
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use skiff_pod_spec::selector::selects;

use crate::error::Error;

/// Returns the certificates of the selected bundles in PEM; none if the source is optional and selects
/// nothing.
pub(super) async fn content(client: Client, source: &ClusterTrustBundleProjection) -> Result<Vec<u8>, Error> {
    let api: Api<ClusterTrustBundle> = Api::all(client);
    let signer = source.signer_name.as_deref().unwrap_or_default();
    let bundles = match (&source.name, &source.label_selector) {
        (Some(name), _) => Vec::from_iter(api.get_opt(name).await?),
        (None, Some(selector)) => {
            let of_signer = ListParams::default().fields(&format!("spec.signerName={signer}"));
            let mut bundles = api.list(&of_signer).await?.items;
            bundles.retain(|bundle| selects(selector, bundle.labels()));
            bundles
        }
        // An absent selector matches nothing, an empty one everything.
        (None, None) => Vec::new(),
    };
    if bundles.is_empty() && source.optional != Some(true) {
        return Err(match &source.name {
            Some(name) => Error::NotFound {
                kind: "clustertrustbundle",
                name: name.clone(),
            },
            None => Error::NoTrustBundle(signer.to_owned()),
        });
    }
    Ok(merge(bundles.iter().map(|bundle| bundle.spec.trust_bundle.as_str())).into_bytes())
}

/// Returns the PEM blocks of the bundles, deduplicated and without the text between them. Sorted, so that a
/// refresh changes nothing.
fn merge<'a>(bundles: impl Iterator<Item = &'a str>) -> String {
    // The API server has parsed them.
    let mut blocks: Vec<_> = bundles.flat_map(pem::parse_many).flatten().collect();
    blocks.sort_by(|a, b| a.contents().cmp(b.contents()));
    blocks.dedup();
    pem::encode_many_config(
        &blocks,
        pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundles_are_merged_without_duplicates_and_comments() {
        let block = |data: &str| format!("-----BEGIN CERTIFICATE-----\n{data}\n-----END CERTIFICATE-----\n");
        let a = block("YQ==");
        let b = block("Yg==");
        let merged = merge([format!("comment\n{b}{a}").as_str(), &b].into_iter());
        assert_eq!(merged.replace("\n\n", "\n"), a + &b);
    }
}

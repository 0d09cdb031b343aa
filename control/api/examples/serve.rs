//! Serves an empty cluster without nodes or controllers until interrupted, to try clients by hand:
//! `cargo run -p skiff-api --example serve -- KUBECONFIG [AUDIT_POLICY AUDIT_LOG]`. The variable
//! `EMULATED_VERSION` chooses a version of Kubernetes.

#[path = "../tests/support/mod.rs"]
mod support;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .init();
    let path = std::env::args().nth(1).unwrap_or_else(|| "kubeconfig".into());
    let audit = std::env::args()
        .nth(2)
        .zip(std::env::args().nth(3))
        .map(|(policy, path)| skiff_api::audit::Config {
            policy: policy.into(),
            path: path.into(),
            unconfirmed_path: None,
            follows_links: true,
            rotation: skiff_api::audit::Rotation {
                max_size: 100,
                max_backups: 0,
                max_age: 0,
            },
        });
    let version = std::env::var("EMULATED_VERSION").ok();
    let version = version.map(|text| text.parse()).transpose()?;
    let cluster = support::Cluster::start_configured(|config| {
        config.audit = audit;
        config.profile.emulated_version = version;
    })
    .await?;
    cluster.write_kubeconfig(path.as_ref())?;
    println!("export KUBECONFIG={path}");
    tokio::signal::ctrl_c().await?;
    cluster.stop().await;
    Ok(())
}

//! Runs a command in a pod with the API client, which saves the CPU time of starting kubectl.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, api::AttachParams};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Runs a command in a container, by default the pod's first, and returns its standard output.
///
/// # Errors
/// With all its output, unless the command exits with 0.
pub(crate) async fn exec(
    pods: Api<Pod>,
    pod: &str,
    container: Option<&str>,
    command: &[&str],
) -> Result<String> {
    let container = match container {
        Some(name) => name.to_owned(),
        None => {
            let spec = pods.get(pod).await?.spec.context("the pod's spec")?;
            spec.containers.first().context("a container")?.name.clone()
        }
    };
    let parameters = AttachParams::default().container(container);
    let mut process = pods.exec(pod, command.iter().copied(), &parameters).await?;
    let status = process.take_status().context("the stream of the status")?;
    let (stdout, stderr, status) =
        tokio::join!(read_all(process.stdout()), read_all(process.stderr()), status);
    let stdout = stdout?;
    let stderr = stderr?;
    let status =
        status.with_context(|| format!("the connection ended before the command\n{stdout}{stderr}"))?;
    ensure!(
        status.status.as_deref() == Some("Success"),
        "{}\n{stdout}{stderr}",
        status.message.unwrap_or_default()
    );
    Ok(stdout)
}

async fn read_all(stream: Option<impl AsyncRead + Unpin>) -> Result<String> {
    let mut bytes = Vec::new();
    stream
        .context("an output stream")?
        .read_to_end(&mut bytes)
        .await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

//! The list of plugins.

use crate::{
    claim::Claim,
    csi::InlineCsi,
    emptydir::EmptyDir,
    error::Error,
    hostpath::HostPath,
    image::ImageVolume,
    nfs::Nfs,
    plugin::{Plugin, ReadyVolume, Request, Teardown, unsupported},
    projected::Projected,
    record,
};

/// All kinds of volume that pods can use.
const PLUGINS: [&dyn Plugin; 7] = [
    &EmptyDir,
    &Projected,
    &HostPath,
    &Claim,
    &ImageVolume,
    &Nfs,
    &InlineCsi,
];

/// Records a volume, and sets it up with the plugin for its kind.
pub(crate) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let plugin = PLUGINS.into_iter().find(|plugin| plugin.serves(request.volume));
    let plugin = plugin.ok_or_else(|| unsupported(request.volume))?;
    if plugin.needs_record() {
        request.save_record(plugin, None).await?;
    }
    plugin.set_up(request).await
}

/// Tears a volume down with the plugin that its record names.
pub(crate) async fn tear_down(volume: &Teardown<'_>) -> Result<(), Error> {
    let name = &volume.record.plugin;
    let plugin = PLUGINS.into_iter().find(|plugin| plugin.name() == name);
    let plugin = plugin.ok_or_else(|| Error::UnknownPlugin {
        record: record::path(volume.data_dir, volume.name),
        plugin: name.clone(),
    })?;
    plugin.tear_down(volume).await
}

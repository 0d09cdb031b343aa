//! Small dedicated disks that a test can fill or make read-only.

use std::{
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{UnmetNeed, need, need_root, run};

/// The backing of a [`Disk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskKind {
    /// Memory, which can be read-only when a program starts.
    Memory,
    /// A block device, which can [fail](Disk::fail) while in use.
    Device,
}

/// A dedicated file system, mounted until this is dropped.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    /// The device's backing file.
    image: Option<PathBuf>,
}

impl Disk {
    /// Mounts a disk of `mebibytes` MiB on an empty directory; a device's backing file is beside it.
    ///
    /// # Errors
    /// [`UnmetNeed`](crate::UnmetNeed) for ordinary users, and for a device where there are no loop devices.
    pub fn mount(path: &Path, kind: DiskKind, mebibytes: u32) -> Result<Self> {
        need_root()?;
        need("mount")?;
        let image = match kind {
            DiskKind::Memory => {
                let size = format!("size={mebibytes}m,mode=755");
                let words = ["-t", "tmpfs", "-o", &size, "tmpfs"];
                run(Command::new("mount").args(words).arg(path))?.succeeds()?;
                None
            }
            DiskKind::Device => {
                if !Path::new("/dev/loop-control").exists() {
                    return Err(UnmetNeed("loop devices".into()).into());
                }
                let image = path.with_extension("image");
                File::create(&image)?.set_len(u64::from(mebibytes) << 20)?;
                run(Command::new(need("mkfs.ext4")?).arg("-q").arg(&image))?.succeeds()?;
                Some(image)
            }
        };
        let disk = Self {
            path: path.into(),
            image,
        };
        disk.attach()?;
        Ok(disk)
    }

    fn attach(&self) -> Result<()> {
        if let Some(image) = &self.image {
            let words = ["-o", "loop,errors=remount-ro"];
            run(Command::new("mount").args(words).arg(image).arg(&self.path))?.succeeds()?;
        }
        Ok(())
    }

    /// Simulates a device failure: the kernel makes the file system read-only at once, even for open files.
    ///
    /// # Errors
    /// If the disk is not a device.
    pub fn fail(&self) -> Result<()> {
        ensure!(self.image.is_some(), "memory does not fail");
        run(Command::new("mount")
            .args(["-o", "remount,abort"])
            .arg(&self.path))?
        .succeeds()?;
        Ok(())
    }

    /// Repairs the failed device. No file may be open.
    ///
    /// # Errors
    /// Those of mount(8).
    pub fn mend(&self) -> Result<()> {
        run(Command::new("umount").arg(&self.path))?.succeeds()?;
        // Mount namespaces that other tests created meanwhile may still hold the failed device, which would
        // be reused. So attach another device with the same content.
        if let Some(image) = &self.image {
            let copy = image.with_extension("copy");
            std::fs::copy(image, &copy)?;
            std::fs::rename(&copy, image)?;
        }
        self.attach()
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }

    /// Fills the disk completely.
    ///
    /// # Errors
    /// Any I/O error other than a full disk.
    pub fn fill(&self) -> Result<()> {
        let mut file = File::create(self.filler())?;
        let zeros = [0; 64 << 10];
        for size in [zeros.len(), 4096, 1] {
            loop {
                match file.write_all(&zeros[..size]) {
                    Ok(()) => {}
                    Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                    Err(error) => return Err(error).context("fill the disk"),
                }
            }
        }
        Ok(())
    }

    /// Frees the space that [`Self::fill`] used.
    ///
    /// # Errors
    /// If the disk was not filled.
    pub fn clear(&self) -> Result<()> {
        std::fs::remove_file(self.filler()).context("clear the disk")
    }

    /// Makes it read-only, or writable again. Nothing may have a file open for writing.
    ///
    /// # Errors
    /// Those of mount(8).
    pub fn set_read_only(&self, is_read_only: bool) -> Result<()> {
        let options = if is_read_only { "remount,ro" } else { "remount,rw" };
        run(Command::new(need("mount")?).args(["-o", options]).arg(&self.path))?.succeeds()?;
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg(&self.path));
    }
}

//! The time of the agent's last report of its status, as the modification time of an empty file. A command
//! that starts the next agent needs it to tell the reports of the two apart.

use std::{fs::File, io, path::Path, time::SystemTime};

const FILE: &str = "heartbeat";

/// Records the time in a report that is about to be sent. Not synced to disk, because a reboot takes longer
/// than the time matters. Blocks.
pub(super) fn record(data_dir: &Path, time: SystemTime) -> io::Result<()> {
    File::create(data_dir.join(FILE))?.set_modified(time)
}

/// Returns the time in the last report of an agent with this data directory.
///
/// # Errors
/// `NotFound` if none has reported.
pub fn last_heartbeat(data_dir: &Path) -> io::Result<SystemTime> {
    data_dir.join(FILE).metadata()?.modified()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_time_is_that_of_the_last_report_and_not_of_the_write() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            last_heartbeat(dir.path()).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
        for seconds in [10, 20] {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            record(dir.path(), time).unwrap();
            assert_eq!(last_heartbeat(dir.path()).unwrap(), time);
        }
    }
}

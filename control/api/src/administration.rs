//! The requests that need the files of a server's machine, such as its keys. This crate authorizes them, and
//! an [`Administration`] implements them.

use http::Method;
use serde_json::Value;

use crate::status::Status;

/// The prefix of the paths that only a cluster administrator may use, whatever other roles allow.
pub const ADMIN_PATH: &str = "/skiff/v1/admin";
/// The prefix of the operations of an upgrade, which `servers/ID/OPERATION` or `nodes/NAME/OPERATION`
/// follows. It lies below [`ADMIN_PATH`]. The answer is 409 if the process refuses, and 404 if its release is
/// too old.
pub const UPGRADE_PATH: &str = "/skiff/v1/admin/upgrade";
/// The path of the answering server's own status. It has no secret, and any role can grant it.
pub const SERVER_PATH: &str = "/skiff/v1/server";

/// The files of a server's machine, as the API server needs them.
pub trait Administration: Send + Sync + 'static {
    /// Answers an authorized request for [`SERVER_PATH`], or below [`ADMIN_PATH`]. It may block.
    ///
    /// # Errors
    /// The status that the client gets. The audit log has its message, so that must hold no secret.
    fn answer(&self, method: &Method, path: &str, body: &[u8]) -> Result<Value, Status>;

    /// Carries out an authorized operation of an upgrade on this server. It may block.
    ///
    /// # Errors
    /// The reason for the refusal.
    fn upgrade(&self, operation: &str, body: &[u8]) -> Result<Value, String>;

    /// Whether a command on this machine is about to stop the server. It may block.
    ///
    /// # Errors
    /// Those of the file system.
    fn is_stopping(&self) -> std::io::Result<bool>;
}

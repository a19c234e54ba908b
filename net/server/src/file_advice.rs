//! What to tell an operator whose file this process may not use.

use std::io;
use std::path::Path;

/// The command that lets this process use `path`, to be appended to the text of `error`. Empty if permissions are not
/// the cause.
pub fn access_advice(path: &Path, error: &io::Error) -> String {
    let (user, path) = (rustix::process::geteuid().as_raw(), path.display());
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            format!("; the server runs as user {user}: try `chown {user} {path}`")
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            format!("; {path} must be writable (with systemd: ReadWritePaths=)")
        }
        _ => String::new(),
    }
}

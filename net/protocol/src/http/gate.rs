//! Who may send which request. It is asked before the body is read.

use std::fmt::Debug;

use super::RequestError;

/// Judges requests by their Authorization header, if they have one.
pub trait Gate: Debug + Send {
    /// Whether a request comes from a known user.
    fn knows(&self, header: Option<&[u8]>) -> bool;

    /// Checks that its user may execute the command with these arguments. Returns the user's name, which is empty for the default user.
    ///
    /// # Errors
    /// The user is not known, or may not.
    fn check(&self, header: Option<&[u8]>, args: &[&[u8]]) -> Result<&[u8], RequestError>;

    /// The name of its user.
    fn name(&self, _header: Option<&[u8]>) -> Vec<u8> {
        Vec::new()
    }

    /// The name in credentials that are wrong. It has no part of their password.
    fn claimed_name(&self, _header: &[u8]) -> Vec<u8> {
        Vec::new()
    }
}

/// Everybody may do everything.
#[derive(Debug)]
pub(super) struct Open;

impl Gate for Open {
    fn knows(&self, _: Option<&[u8]>) -> bool {
        true
    }

    fn check(&self, _: Option<&[u8]>, _: &[&[u8]]) -> Result<&[u8], RequestError> {
        Ok(b"")
    }
}

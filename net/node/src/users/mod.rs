//! Users and their rights: who they are, where they are saved, and how nodes agree on them. The rules themselves are
//! in `fulmar_protocol::acl`.

pub(crate) mod access;
pub(crate) mod acl_log;
mod logins;
pub(crate) mod queued_user;
mod records;
pub(crate) mod secrets;

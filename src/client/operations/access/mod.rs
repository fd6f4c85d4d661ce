//! Users, ACLs, quotas and delegation tokens.

pub mod acl_text;
pub mod policy;
pub mod quotas;
pub mod tokens;
pub mod users;

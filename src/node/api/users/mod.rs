//! SCRAM credentials of users. One file per API.

pub mod alter_user_scram_credentials;
pub mod describe_user_scram_credentials;

//! Comparisons of the routes for Kafka Connect and schemas.

use super::User;

pub(super) fn compare(_user: &mut User) {}

//! Comparisons of the routes for users, ACLs, quotas and delegation tokens.

use super::User;

pub(super) fn compare(_user: &mut User) {}

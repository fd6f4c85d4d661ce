//! Comparisons of the routes for records.

use super::User;

pub(super) fn compare(_user: &mut User) {}

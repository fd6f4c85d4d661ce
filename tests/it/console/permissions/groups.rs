//! Comparisons of the routes for groups.

use super::User;

pub(super) fn compare(_user: &mut User) {}

//! Comparisons of the routes for clients, history and lineage.

use super::User;

pub(super) fn compare(_user: &mut User) {}

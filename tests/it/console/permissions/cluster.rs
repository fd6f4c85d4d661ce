//! Comparisons of the routes for brokers, the quorum and transactions.

use super::User;

pub(super) fn compare(_user: &mut User) {}

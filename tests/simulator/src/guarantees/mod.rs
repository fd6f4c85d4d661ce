//! The guarantees of a cluster, and the checks that notice a violation as soon as it occurs.
//!
//! [`table`] lists the guarantees with their sources, and [`tolerances`] the cases in which a check
//! accepts a violation. Each other module checks one area with the events of the
//! [`observer`](crate::observer). A campaign reports how often each guarantee was checked, and how
//! often each tolerance was needed.

mod coordinator_log;
mod groups;
pub mod membership;
mod producers;
mod quorum;
mod replication;
mod retention;
mod share;
mod streams;
pub mod table;
pub mod tolerances;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub use self::producers::has_broken_sequence;
pub use self::table::GUARANTEES;
pub use self::tolerances::TOLERANCES;
use crate::observer::{Check, Log, Loss, World};

/// Returns the checks of all areas.
pub fn checks() -> Vec<Box<dyn Check>> {
    let areas = [
        quorum::checks(),
        replication::checks(),
        producers::checks(),
        groups::checks(),
        membership::checks(),
        share::checks(),
        retention::checks(),
    ];
    areas.into_iter().flatten().collect()
}

/// Returns whether a node is exempt from a check because of a loss, and counts the exemption.
fn loss_excuses(world: &World<'_>, node: i32) -> bool {
    let has_loss = world.loss(node).is_some();
    if has_loss {
        tolerances::DAMAGED_REPLICA_IS_NOT_CHECKED.count();
    }
    has_loss
}

/// Returns whether a loss may have changed a selected log of a node in another way than a
/// truncation does. A node whose logs are only shorter recovers like one that was killed.
fn has_damage(world: &World<'_>, node: i32, is_selected: impl Fn(&Log) -> bool) -> bool {
    let mut logs = world.logs.iter().filter(|log| log.node == node);
    world.loss(node) == Some(Loss::Files)
        || logs.any(|log| world.is_damaged(log) && is_selected(log))
}

/// Returns whether a node has lost data together with so many others that committed records may be
/// gone, as in a blackout.
fn may_lack_committed_records(world: &World<'_>, node: i32) -> bool {
    let victim_count = world.nodes_with_losses().count();
    world.loss(node).is_some() && victim_count >= world.plan.replication_factor
}

/// A row of the table of guarantees, or of that of tolerances.
pub struct Row {
    pub name: &'static str,
    uses: AtomicU64,
}

impl Row {
    const fn new(name: &'static str) -> Self {
        Self {
            name,
            uses: AtomicU64::new(0),
        }
    }

    /// Counts one check of a guarantee, or one use of a tolerance.
    pub fn count(&self) {
        self.uses.fetch_add(1, Relaxed);
    }

    /// Counts a tolerance if it `applies`, and returns that. It follows the condition of a check,
    /// as in `holds || TOLERANCE.excuses(applies)`, so that it counts only if it is needed.
    pub fn excuses(&self, applies: bool) -> bool {
        if applies {
            self.count();
        }
        applies
    }
}

/// Returns the number of uses of each row that this run has used.
pub fn counters() -> impl Iterator<Item = (String, u64)> {
    let rows = GUARANTEES.iter().chain(TOLERANCES);
    rows.map(|row| (row.name.to_owned(), row.uses.load(Relaxed)))
        .filter(|(_, uses)| *uses > 0)
}

/// Defines a static [`Row`] for each name, and a list of all of them.
macro_rules! rows {
    ($list:ident: $($(#[$description:meta])+ $name:ident,)*) => {
        $(
            $(#[$description])+
            pub static $name: super::Row = super::Row::new(stringify!($name));
        )*
        pub static $list: &[&super::Row] = &[$(&$name),*];
    };
}
use rows;

/// Checks a guarantee of the [`table`]. If the condition is false, the calling function returns a
/// finding with the name of the guarantee and the formatted message.
macro_rules! require {
    ($guarantee:ident, $condition:expr, $($message:tt)+) => {{
        let guarantee = &$crate::guarantees::table::$guarantee;
        guarantee.count();

        let holds: bool = $condition;
        if !holds {
            anyhow::bail!("{}: {}", guarantee.name, format_args!($($message)+));
        }
    }};
}
pub(crate) use require;

//! Tests of partitions and of the replica manager, the simulation of replication, and model checks.

mod checkpoint_damage;
mod damage;
mod group_commit;
mod isr;
mod loom_tests;
mod partitions;
mod purgatory;
pub(crate) mod sim_tests;

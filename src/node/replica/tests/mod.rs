//! Tests of partitions and of the replica manager, and model checks.

mod checkpoint_damage;
mod damage;
mod group_commit;
mod isr;
mod loom_tests;
mod partitions;
mod purgatory;

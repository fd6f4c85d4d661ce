//! Interactive client commands: `ottla topic list`, `ottla produce`, `ottla group describe` and so
//! on. They work with any Kafka cluster.
//!
//! Most commands have the form `ottla NOUN VERB`, with one module per noun. `connection` contains
//! the shared options, `output` prints tables, JSON or YAML, and `confirm` prompts before changes
//! that lose data.

// The print macros of the client escape control characters, and replace those of the standard
// library.
#[macro_use]
extern crate ottla_client;

mod acl;
mod balance;
mod bench;
mod broker;
mod canary;
mod client;
mod cluster;
mod config;
mod config_changes;
mod confirm;
mod connection;
mod consume;
mod error;
mod fingerprint;
mod group;
mod group_offsets;
mod group_seek;
mod log_dirs;
mod names;
mod output;
mod password;
mod produce;
mod producer_options;
mod profile;
mod quota;
mod reassign;
mod record_format;
mod record_input;
mod record_printer;
mod repair;
mod roll;
mod schema_registry;
mod scrub;
mod times;
mod token;
mod top;
mod topic;
mod txn;
mod units;
mod user;
mod voters;

use std::process::ExitCode;

use clap::Subcommand;

use confirm::Confirm;
pub use confirm::prompt;
use connection::Noun;
pub use connection::{Connection, block_on, with_default_port};
pub use error::{CommandError, fail_if_any};
pub use names::{NameKind, names};
pub use ottla_client_operations::sizes::size;
pub use output::{Output, Table};
pub use record_format::format_timestamp;

/// Commands for clusters. The binary adds the commands that run and prepare a node.
#[derive(Subcommand)]
pub enum Command {
    /// List, create, describe, alter and delete topics.
    #[command(visible_alias = "topics", after_help = topic::EXAMPLES)]
    Topic(Noun<topic::Verb>),
    /// Write records to a topic.
    Produce(Box<produce::Produce>),
    /// Print the records of topics.
    Consume(Box<consume::Consume>),
    /// List, describe, move and delete groups of consumers.
    #[command(alias = "groups", after_help = group::EXAMPLES)]
    Group(Noun<group::Verb>),
    /// List the applications that use a cluster, and the requests that it refuses.
    #[command(alias = "clients", after_help = client::EXAMPLES)]
    Client(Noun<client::Verb>),
    /// Show and change the configs of topics, brokers and groups.
    #[command(alias = "configs", after_help = config::EXAMPLES)]
    Config(Noun<config::Verb>),
    /// Show the id, the nodes and the health of a cluster, restart all nodes, and unregister
    /// brokers.
    Cluster(Noun<cluster::Verb>),
    /// Remove brokers or log directories, or prepare a node for a restart.
    #[command(after_help = broker::EXAMPLES)]
    Broker(Noun<broker::Verb>),
    /// Show the disk usage of brokers and topics.
    LogDirs(log_dirs::LogDirs),
    /// Search the replicas for damage now, or compare them with each other.
    Scrub(scrub::Scrub),
    /// Show damaged records, and accept the loss of those that no replica has.
    Repair(repair::Repair),
    /// Even out the load of the brokers, once or automatically.
    #[command(aliases = ["balancer", "rebalance"], after_help = balance::EXAMPLES)]
    Balance(Noun<balance::Verb>),
    /// Move partitions to the brokers that a plan names.
    #[command(after_help = reassign::EXAMPLES)]
    Reassign(Noun<reassign::Verb>),
    /// Try one Ottla broker in a cluster of Apache Kafka, and check how it does.
    #[command(after_help = canary::EXAMPLES)]
    Canary(Noun<canary::Verb>),
    /// List, describe and abort transactions.
    #[command(after_help = txn::EXAMPLES)]
    Txn(Noun<txn::Verb>),
    /// Manage the permissions of users.
    #[command(alias = "acls", after_help = acl::EXAMPLES)]
    Acl(Noun<acl::Verb>),
    /// Manage users that log in with a password.
    #[command(alias = "users", after_help = user::EXAMPLES)]
    User(Noun<user::Verb>),
    /// Limit the traffic of users, clients and IP addresses.
    #[command(alias = "quotas", after_help = quota::EXAMPLES)]
    Quota(Noun<quota::Verb>),
    /// List and expire delegation tokens.
    #[command(alias = "tokens")]
    Token(Noun<token::Verb>),
    /// Measure throughput and latency of a cluster.
    Bench(bench::Bench),
    /// Watch the write rates of topics and the lag of groups.
    Top(top::Top),
}

impl Command {
    /// Runs the command and returns the exit code.
    pub fn run(self) -> ExitCode {
        let permissions = self.permissions();
        let result = match self {
            Self::Topic(noun) => noun.run(),
            Self::Produce(produce) => produce.run(),
            Self::Consume(consume) => consume.run(),
            Self::Group(noun) => noun.run(),
            Self::Client(noun) => noun.run(),
            Self::Config(noun) => noun.run(),
            Self::Cluster(noun) => noun.run(),
            Self::Broker(noun) => noun.run(),
            Self::LogDirs(log_dirs) => log_dirs.run(),
            Self::Scrub(scrub) => scrub.run(),
            Self::Repair(repair) => repair.run(),
            Self::Balance(noun) => noun.run(),
            Self::Reassign(noun) => noun.run(),
            Self::Canary(noun) => noun.run(),
            Self::Txn(noun) => noun.run(),
            Self::Acl(noun) => noun.run(),
            Self::User(noun) => noun.run(),
            Self::Quota(noun) => noun.run(),
            Self::Token(noun) => noun.run(),
            Self::Bench(bench) => bench.run(),
            Self::Top(top) => top.run(),
        };

        CommandError::report(result, &permissions)
    }

    /// Checks the operations of a new ACL and the password file of a new user, without a connection
    /// to the cluster.
    pub fn validate(&self) -> Result<(), CommandError> {
        match self {
            Self::Acl(Noun {
                verb: acl::Verb::Allow(grant),
                ..
            }) => grant.validate(),
            Self::User(Noun {
                verb: user::Verb::Create { options, .. },
                ..
            }) => options.validate(),
            _ => Ok(()),
        }
    }

    /// Describes the ACLs that the command requires, in the terms of `ottla acl`. The errors of
    /// brokers do not name them.
    fn permissions(&self) -> String {
        let fixed = match self {
            Self::Topic(noun) => return noun.verb.permissions(),
            Self::Produce(produce) => return produce.permissions(),
            Self::Consume(consume) => return consume.permissions(),
            Self::Scrub(scrub) => return scrub.permissions(),
            Self::Repair(repair) => return repair.permissions(),
            Self::Group(noun) => return noun.verb.permissions(),
            Self::Config(noun) => return noun.verb.permissions(),
            Self::Broker(Noun {
                verb: broker::Verb::Decommission(_),
                ..
            }) => ottla_client_operations::balancer::PERMISSIONS,
            Self::Broker(_)
            | Self::Cluster(Noun {
                verb: cluster::Verb::Roll(_),
                ..
            }) => {
                "describe, describe-configs, alter and alter-configs on cluster; describe and \
                 describe-configs on all topics"
            }
            Self::Balance(noun) => noun.verb.permissions(),
            Self::Reassign(_) => {
                "describe on cluster; for changes, alter on cluster; for --throttle, also \
                 alter-configs on cluster and on all topics"
            }
            Self::Canary(noun) => noun.verb.permissions(),
            Self::Cluster(Noun {
                verb: cluster::Verb::Fingerprint(_),
                ..
            }) => fingerprint::PERMISSIONS,
            Self::Cluster(_) | Self::Acl(_) | Self::User(_) => {
                "describe on cluster; for changes, alter on cluster"
            }
            Self::Client(_) | Self::LogDirs(_) => "describe on cluster",
            Self::Txn(_) => {
                "describe on the transactional id; to abort, write on it or alter on cluster"
            }
            Self::Quota(_) => "describe-configs on cluster; for changes, alter-configs on cluster",
            Self::Token(_) => "describe on the token, or describe-tokens on its owner",
            Self::Bench(_) => {
                "write on the topic; without --topic, create, write and delete on \
                 topic:ottla-bench-*"
            }
            Self::Top(_) => "describe on the topics and the groups",
        };

        fixed.to_owned()
    }
}

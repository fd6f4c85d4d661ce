//! The response type of each command that a request handler submits.
//!
//! A state machine has one enum of commands and one of responses, because it queues and defers all
//! of them alike. The tables below pair their variants, so that callers never match the response
//! enum.
//!
//! There is one table each for the group, the transaction and the share coordinator. A command
//! without a struct of its own gets a small wrapper type here, so that it can implement `Request`.
//!
//! A *share state* is the delivery progress of a share group in one partition. The share
//! coordinator stores it; the group coordinator only tracks which partitions have one.

use std::sync::Arc;

use ottla_activity::{Membership, Rebalance};
use ottla_base::ErrorCode;

use crate::command::*;
use crate::share_state::command::{
    self as state, StateChange, StateOperation, StateRead, StateSummary,
};
use crate::transaction::command as txn;

/// A command of the enum `C` whose response is one particular variant of the enum `R`.
pub trait Request<C, R>: Send + 'static {
    type Response: Send + 'static;

    fn into_command(self) -> C;

    /// Unpacks the response, or the error of a command that failed.
    fn response(response: R) -> Result<Self::Response, ErrorCode>;
}

/// Implements [`Request`] for each entry of a table. An entry has this form:
///
/// ```text
/// RequestType => ResponseType {
///     pattern of the request => command;
///     pattern of the response enum => value of ResponseType;    (one or more)
/// }
/// ```
macro_rules! requests {
    ($commands:ty, $responses:ident; $(
        $request:ty => $response:ty {
            $fields:pat => $command:expr;
            $($variant:pat => $value:expr;)+
        }
    )+) => {$(
        impl Request<$commands, $responses> for $request {
            type Response = $response;

            fn into_command(self) -> $commands {
                let $fields = self;
                $command
            }

            fn response(response: $responses) -> Result<$response, ErrorCode> {
                match response {
                    $($variant => Ok($value),)+
                    $responses::Failed(error) => Err(error),
                    // Unreachable unless the state machine or the table has a bug.
                    _ => Err(ErrorCode::UnknownServerError),
                }
            }
        }
    )+};
}

/// Describes the classic groups with these ids.
pub struct DescribeGroups(pub Vec<String>);

/// Describes the consumer groups with these ids.
pub struct DescribeConsumerGroups(pub Vec<String>);

/// Describes the streams groups with these ids.
pub struct DescribeStreamsGroups(pub Vec<String>);

/// Describes the share groups with these ids.
pub struct DescribeShareGroups(pub Vec<String>);

/// Deletes the groups with these ids, whatever their type.
pub struct DeleteGroups(pub Vec<String>);

/// Counts the committed offsets of all groups, for metrics.
pub struct CountOffsets;

/// Returns the rebalances since the previous such request, for monitoring.
pub struct TakeRebalances;

/// Returns the facts about the members of the group with this id, or `None` if it does not exist.
pub struct DescribeMembership(pub String);

/// Lists the partitions for which the group with this id has a share state.
pub struct ListShareStates(pub String);

/// Changes the start offsets of the share group with this id. Returns an error code per partition,
/// and the states that the caller must initialize in the share coordinator.
pub struct AlterShareStates(pub String, pub Vec<AlterTopic>);

/// Starts to delete the share states of a group (first field) for the named topics. Returns the
/// topics without a state, and the states that the caller must delete in the share coordinator.
pub struct BeginShareStateDeletion(pub String, pub Vec<String>);

/// Starts to delete the share group with this id. Returns the states to delete; groups of other
/// types have none.
pub struct BeginShareGroupDeletion(pub String);

fn share_step(group_id: String, step: ShareStatesStep) -> Command {
    Command::ShareStates(ShareStates { group_id, step })
}

requests! {
    Command, Response;

    // Members of classic groups.
    JoinGroup => Joined {
        join => Command::Join(join);
        Response::Joined(joined) => joined;
    }
    SyncGroup => Synced {
        sync => Command::Sync(sync);
        Response::Synced(synced) => synced;
    }
    Heartbeat => ErrorCode {
        heartbeat => Command::Heartbeat(heartbeat);
        Response::Heartbeat(error) => error;
    }
    LeaveGroup => Vec<LeftMember> {
        leave => Command::Leave(leave);
        Response::Left(members) => members;
    }

    // Committed offsets.
    CommitOffsets => Vec<TopicErrors> {
        commit => Command::CommitOffsets(commit);
        Response::Offsets(topics) => topics;
    }
    DeleteOffsets => Vec<TopicErrors> {
        delete => Command::DeleteOffsets(delete);
        Response::Offsets(topics) => topics;
    }
    FetchOffsets => Vec<FetchedTopic> {
        fetch => Command::FetchOffsets(fetch);
        Response::FetchedOffsets(topics) => topics;
    }

    // Monitoring and administration.
    CountOffsets => usize {
        _ => Command::CountOffsets;
        Response::OffsetCount(count) => count;
    }
    TakeRebalances => Vec<Rebalance> {
        _ => Command::TakeRebalances;
        Response::Rebalances(rebalances) => rebalances;
    }
    DescribeMembership => Option<Membership> {
        DescribeMembership(id) => Command::DescribeMembership(id);
        Response::Membership(membership) => membership;
    }
    Arc<ListGroups> => Vec<ListedGroup> {
        filter => Command::List(filter);
        Response::Listed(groups) => groups;
    }
    DeleteGroups => Vec<(String, ErrorCode)> {
        DeleteGroups(ids) => Command::DeleteGroups(ids);
        Response::DeletedGroups(groups) => groups;
    }
    DescribeGroups => Vec<DescribedGroup> {
        DescribeGroups(ids) => Command::Describe(ids);
        Response::Described(groups) => groups;
    }
    DescribeConsumerGroups => Descriptions<DescribedConsumerGroup> {
        DescribeConsumerGroups(ids) => Command::DescribeConsumerGroups(ids);
        Response::DescribedConsumerGroups(groups) => groups;
    }
    DescribeStreamsGroups => Descriptions<DescribedStreamsGroup> {
        DescribeStreamsGroups(ids) => Command::DescribeStreamsGroups(ids);
        Response::DescribedStreamsGroups(groups) => groups;
    }
    DescribeShareGroups => Descriptions<DescribedShareGroup> {
        DescribeShareGroups(ids) => Command::DescribeShareGroups(ids);
        Response::DescribedShareGroups(groups) => groups;
    }

    // Members of consumer, streams and share groups.
    ConsumerHeartbeat => Result<ConsumerHeartbeatResponse, HeartbeatError> {
        heartbeat => Command::ConsumerHeartbeat(heartbeat);
        Response::ConsumerHeartbeat(result) => result;
    }
    StreamsHeartbeat => Result<Box<StreamsHeartbeatResponse>, HeartbeatError> {
        heartbeat => Command::StreamsHeartbeat(heartbeat);
        Response::StreamsHeartbeat(result) => result;
    }
    ShareHeartbeat => Result<ShareHeartbeatResponse, HeartbeatError> {
        heartbeat => Command::ShareHeartbeat(heartbeat);
        Response::ShareHeartbeat(result) => result;
    }

    // Partitions for which a share group has a state.
    ShareStates => () {
        step => Command::ShareStates(step);
        Response::ShareStates(ShareStatesResponse::Done) => ();
    }
    ListShareStates => Partitions {
        ListShareStates(group_id) => share_step(group_id, ShareStatesStep::List);
        Response::ShareStates(ShareStatesResponse::Partitions(partitions)) => partitions;
    }
    AlterShareStates => (Vec<(String, Vec<(i32, ErrorCode)>)>, NewStates) {
        AlterShareStates(group_id, topics) => share_step(group_id, ShareStatesStep::Alter(topics));
        Response::ShareStates(ShareStatesResponse::Altering(results, states)) => (results, states);
    }
    BeginShareStateDeletion => (Vec<NothingToDelete>, Partitions) {
        BeginShareStateDeletion(group_id, topics) =>
            share_step(group_id, ShareStatesStep::BeginDeletion(topics));
        Response::ShareStates(ShareStatesResponse::Deleting(nothing_to_delete, partitions)) =>
            (nothing_to_delete, partitions);
    }
    BeginShareGroupDeletion => Partitions {
        BeginShareGroupDeletion(group_id) =>
            share_step(group_id, ShareStatesStep::BeginGroupDeletion);
        Response::ShareStates(ShareStatesResponse::Deleting(_, partitions)) => partitions;
        Response::ShareStates(ShareStatesResponse::NotShare) => Partitions::new();
    }
}

/// Describes the transaction with this transactional id.
pub struct DescribeTransaction(pub String);

/// Adds partitions to a transaction, or verifies that it contains them. Only a verification returns
/// a result for each partition.
pub struct AddOrVerifyPartitions {
    pub add: txn::AddPartitions,
    pub verify_only: bool,
}

type TxnResponse = txn::Response;

requests! {
    txn::Command, TxnResponse;

    txn::InitProducerId => (i64, i16) {
        init => txn::Command::InitProducerId(init);
        TxnResponse::Initialized { producer_id, producer_epoch } => (producer_id, producer_epoch);
    }
    txn::EndTransaction => (i64, i16) {
        end => txn::Command::EndTransaction(end);
        TxnResponse::Ended { producer_id, producer_epoch } => (producer_id, producer_epoch);
    }
    txn::AddPartitions => () {
        add => txn::Command::AddPartitions(add);
        TxnResponse::Done => ();
    }
    AddOrVerifyPartitions => Option<Vec<(Arc<str>, i32, ErrorCode)>> {
        AddOrVerifyPartitions { add, verify_only } => if verify_only {
            txn::Command::VerifyPartitions(add)
        } else {
            txn::Command::AddPartitions(add)
        };
        TxnResponse::Verified(results) => Some(results);
        TxnResponse::Done => None;
    }
    DescribeTransaction => txn::Description {
        DescribeTransaction(id) => txn::Command::Describe(id);
        TxnResponse::Described(description) => description;
    }
    Arc<txn::ListTransactions> => Vec<txn::ListedTransaction> {
        filter => txn::Command::List(filter);
        TxnResponse::Listed(transactions) => transactions;
    }
}

/// Creates a share state or replaces an existing one. With a start offset of -1, the partition
/// leader determines the start offset.
pub struct InitializeState {
    pub state_epoch: i32,
    pub start_offset: i64,
}

/// Reads a share state. A new leader epoch fences the writes of the previous partition leader.
pub struct ReadState {
    pub leader_epoch: i32,
}

/// Deletes a share state, if there is one.
pub struct DeleteState;

/// Returns the epochs and the start offset of a share state, without fencing a leader.
pub struct SummarizeState;

type StateResponse = state::Response;

requests! {
    StateOperation, StateResponse;

    InitializeState => () {
        InitializeState { state_epoch, start_offset } =>
            StateOperation::Initialize { state_epoch, start_offset };
        StateResponse::Done => ();
    }
    ReadState => StateRead {
        ReadState { leader_epoch } => StateOperation::Read { leader_epoch };
        StateResponse::State(state) => state;
    }
    StateChange => () {
        change => StateOperation::Write(change);
        StateResponse::Done => ();
    }
    DeleteState => () {
        _ => StateOperation::Delete;
        StateResponse::Done => ();
    }
    SummarizeState => StateSummary {
        _ => StateOperation::Summarize;
        StateResponse::Summary(summary) => summary;
    }
}

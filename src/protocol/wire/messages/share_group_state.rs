//! Common interface of the requests from brokers to share coordinators (KIP-932).
//!
//! All five have the same structure: a group, its topic partitions, and a result for each. The
//! modules give their types common names.

use ottla_base::{TopicIdPartition, Uuid};

use crate::PeerRequest;

/// Common interface of the five APIs: a list of partitions and a list of results.
pub trait StateCall: PeerRequest {
    type RequestPartition;
    type ResponsePartition;

    /// Creates a request for partitions of a group, each with the id of its topic.
    fn about(group_id: String, partitions: Vec<(Uuid, Self::RequestPartition)>) -> Self;

    /// Returns the partitions of a response, each with its error code and result.
    fn results(response: Self::Response) -> Vec<(TopicIdPartition, i16, Self::ResponsePartition)>;
}

/// Declares an API by the names of its types: request, topic of the request, response, topic of the
/// response.
macro_rules! state_api {
    ($module:ident: $api:ident::{$request:ident, $topic:ident, $response:ident, $result:ident}) => {
        pub mod $module {
            use ottla_base::{TopicIdPartition, Uuid};

            use super::StateCall;
            pub use crate::messages::$api::{
                PartitionData as Partition, PartitionResult, $request as Request,
                $response as Response, $result as TopicResult, $topic as Topic,
            };

            impl StateCall for Request {
                type RequestPartition = Partition;
                type ResponsePartition = PartitionResult;

                fn about(group_id: String, partitions: Vec<(Uuid, Partition)>) -> Self {
                    let mut topics: Vec<Topic> = Vec::new();
                    for (topic_id, partition) in partitions {
                        match topics.iter_mut().find(|topic| topic.topic_id == topic_id) {
                            Some(topic) => topic.partitions.push(partition),
                            None => topics.push(Topic {
                                topic_id,
                                partitions: vec![partition],
                            }),
                        }
                    }
                    Self { group_id, topics }
                }

                fn results(response: Response) -> Vec<(TopicIdPartition, i16, PartitionResult)> {
                    let mut results = Vec::new();
                    for topic in response.results {
                        for result in topic.partitions {
                            let id = TopicIdPartition {
                                topic_id: topic.topic_id,
                                partition: result.partition,
                            };
                            results.push((id, result.error_code, result));
                        }
                    }
                    results
                }
            }
        }
    };
}

state_api!(initialize: initialize_share_group_state::{
    InitializeShareGroupStateRequest, InitializeStateData,
    InitializeShareGroupStateResponse, InitializeStateResult
});
state_api!(read: read_share_group_state::{
    ReadShareGroupStateRequest, ReadStateData,
    ReadShareGroupStateResponse, ReadStateResult
});
state_api!(write: write_share_group_state::{
    WriteShareGroupStateRequest, WriteStateData,
    WriteShareGroupStateResponse, WriteStateResult
});
state_api!(delete: delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteStateData,
    DeleteShareGroupStateResponse, DeleteStateResult
});
state_api!(summary: read_share_group_state_summary::{
    ReadShareGroupStateSummaryRequest, ReadStateSummaryData,
    ReadShareGroupStateSummaryResponse, ReadStateSummaryResult
});

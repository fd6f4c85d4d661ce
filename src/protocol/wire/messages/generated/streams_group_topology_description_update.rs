//! StreamsGroupTopologyDescriptionUpdate, version 0. Written by `generate.py`.

use ottla_base::record_schema;

record_schema! {
    pub struct StreamsGroupTopologyDescriptionUpdateRequest: versions 0..=0, flexible 0.. {
        group_id: String;
        member_id: String;
        topology_epoch: i32;
        topology_description: TopologyDescription;
    }

    pub struct TopologyDescription {
        subtopologies: Vec<TopologyDescriptionSubtopology>;
        global_stores: Vec<TopologyDescriptionGlobalStore>;
    }

    pub struct TopologyDescriptionSubtopology {
        subtopology_id: String;
        nodes: Vec<TopologyDescriptionNode>;
    }

    pub struct TopologyDescriptionNode {
        name: String;
        node_type: i8;
        source_topics: Vec<String>;
        sink_topic: Option<String>;
        stores: Vec<String>;
        successors: Vec<String>;
    }

    pub struct TopologyDescriptionGlobalStore {
        source: TopologyDescriptionNode;
        processor: TopologyDescriptionNode;
    }

    pub struct StreamsGroupTopologyDescriptionUpdateResponse: versions 0..=0, flexible 0.. {
        throttle_time_ms: i32;
        error_code: i16;
        error_message: Option<String>;
    }
}

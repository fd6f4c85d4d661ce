//! DeleteGroups, versions 0-3. Written by `generate.py`.

use ottla_base::record_schema;

record_schema! {
    pub struct DeleteGroupsResponse: versions 0..=3, flexible 2.. {
        throttle_time_ms: i32;
        results: Vec<DeletableGroupResult>;
    }

    pub struct DeletableGroupResult {
        group_id: String;
        error_code: i16;
        error_message: Option<String>, versions 3..;
    }
}

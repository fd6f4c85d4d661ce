//! UnregisterController, version 0. Written by `generate.py`.

use ottla_base::record_schema;

record_schema! {
    pub struct UnregisterControllerRequest: versions 0..=0, flexible 0.. {
        controller_id: i32;
    }

    pub struct UnregisterControllerResponse: versions 0..=0, flexible 0.. {
        throttle_time_ms: i32;
        error_code: i16;
        error_message: Option<String> = Some(Default::default());
    }
}

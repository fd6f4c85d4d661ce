//! Identifies the share group member that sent a request, and checks its permissions.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_replica::share::ShareSettings;

use super::common::is_share_protocol_enabled;
use super::sessions::Member;
use crate::Ctx;

/// Members generate their own id, a UUID in text form.
const MEMBER_ID_LEN_MAX: usize = 36;

/// Returns the member that sent a ShareFetch or ShareAcknowledge request, if it may read as part of
/// the group.
pub fn member(
    ctx: &Ctx,
    group_id: Option<String>,
    member_id: Option<String>,
) -> Result<Member, ErrorCode> {
    if !is_share_protocol_enabled(ctx) {
        return Err(ErrorCode::UnsupportedVersion);
    }

    let group_id = group_id.ok_or(ErrorCode::InvalidRequest)?;
    if !ctx.authorize_member(&group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }

    // Kafka measures the length of a Java string, which counts UTF-16 code units.
    let is_valid = |id: &String| !id.is_empty() && id.encode_utf16().count() <= MEMBER_ID_LEN_MAX;
    let member_id = member_id
        .filter(is_valid)
        .ok_or(ErrorCode::InvalidRequest)?;

    Ok(Member {
        group_id,
        member_id: Arc::from(member_id),
    })
}

/// Returns the current settings of a share group.
pub fn settings(ctx: &Ctx, group_id: &str) -> ShareSettings {
    ShareSettings::of(&ctx.node.replicas.config(), &ctx.image(), group_id)
}

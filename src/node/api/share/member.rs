//! Identifies the share group member that sent a request, and checks its permissions.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_metadata::features::SHARE_VERSION;
use ottla_replica::share::ShareSettings;

use super::sessions::Member;
use crate::Ctx;

/// Members generate their own id, a UUID in text form.
const MEMBER_ID_LEN_MAX: usize = 36;

pub fn member(
    ctx: &Ctx,
    group_id: Option<String>,
    member_id: Option<String>,
) -> Result<Member, ErrorCode> {
    if ctx.image().features.level(SHARE_VERSION) < 1 {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let group_id = group_id.ok_or(ErrorCode::InvalidRequest)?;
    if !ctx.authorize_member(&group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let is_valid = |id: &String| !id.is_empty() && id.encode_utf16().count() <= MEMBER_ID_LEN_MAX;
    let member_id = member_id
        .filter(is_valid)
        .ok_or(ErrorCode::InvalidRequest)?;
    Ok(Member {
        group_id,
        member_id: Arc::from(member_id),
    })
}

pub fn settings(ctx: &Ctx, group_id: &str) -> ShareSettings {
    ShareSettings::of(&ctx.node.replicas.config(), &ctx.image(), group_id)
}

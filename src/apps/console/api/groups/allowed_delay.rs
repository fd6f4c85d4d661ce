//! The change that sets the allowed delay of a group, or mutes it.

use ottla_api::activity::allowed_delays_ms;
use ottla_api::authorizer::Operation::{AlterConfigs, Describe};
use ottla_api::authorizer::Resource;
use ottla_client_operations::groups::{AllowedDelay, duration_text};
use ottla_config::allowed_delay;
use serde::Deserialize;

use crate::api::cluster::on_cluster;
use crate::error::Error;
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, Preview, command};

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct AllowDelay {
    group: String,
    /// `None` for the default, and -1 to mute the group.
    delay_ms: Option<Long>,
}

impl Change for AllowDelay {
    const NAME: &'static str = "allow-delay";
    const SUMMARY: &'static str = "Set the allowed delay of a group, or mute it";
    type Plan = AllowedDelay;

    fn access() -> Access<Self> {
        let describe = Access::requires(Describe, Resource::Group, |change: &Self| &change.group);
        on_cluster(AlterConfigs).and(describe)
    }

    fn resource(&self) -> String {
        format!("group {}", self.group)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, AllowedDelay), Error> {
        let group = &self.group;
        let new = AllowedDelay::from_config(self.delay_ms.map(|Long(delay_ms)| delay_ms));
        let old = AllowedDelay::from_config(allowed_delays_ms(&call.ctx.image()).remove(group));

        let (argument, consequence) = match new {
            AllowedDelay::Ms(..=0) => return Err(Error::invalid("The delay must be positive.")),
            AllowedDelay::Ms(delay_ms) => (
                format!("{delay_ms}ms"),
                format!(
                    "A delay of more than {} is an error, and a shorter one is no problem.",
                    duration_text(delay_ms)
                ),
            ),
            AllowedDelay::Muted => (
                "unlimited".to_owned(),
                "The group is never reported, not even if unread records are deleted.".to_owned(),
            ),
            AllowedDelay::Default => (
                "default".to_owned(),
                "A delay of more than 5 min is a warning, and a failure is an error.".to_owned(),
            ),
        };

        let preview = Preview {
            summary: format!("Set the allowed delay of group {group}"),
            differences: vec![Difference {
                name: allowed_delay::key(group),
                old: old.to_config(),
                new: new.to_config(),
            }],
            consequences: vec![consequence],
            command: format!("{} {argument}", command("group allow-delay", group, &[])),
            confirm: None,
        };
        Ok((preview, new))
    }

    async fn apply(&self, call: &Call, delay: AllowedDelay) -> Result<(), Error> {
        Ok(delay.store(&call.client().await?, &self.group).await?)
    }
}

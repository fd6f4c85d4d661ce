//! The maintenance of a node, as in `ottla broker maintenance`.
//!
//! A *maintenance* announces that a node will be stopped for a limited time. Its leaders move away,
//! and the balancer, which would otherwise treat the node as dead, does not replace its replicas.
//! It can begin only if stopping the node leaves all partitions and the quorum available, unless
//! the user accepts that loss.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::time::Duration;

use ottla_client_operations::groups::duration_text;
use ottla_client_operations::maintenance::{self, DURATIONS_MS, Terms, Waiting};
use serde::Deserialize;

use super::{OBSERVE, may_control, may_observe, with_all_topics};
use crate::error::Error;
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, Preview, command};

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Begin {
    broker: i32,
    duration_ms: Long,
    #[serde(default)]
    allows_unavailable: bool,
}

impl Change for Begin {
    const NAME: &'static str = "begin-maintenance";
    const SUMMARY: &'static str =
        "Begin or extend the maintenance of a node, if it can be stopped safely";
    type Plan = Terms;

    fn access() -> Access<Self> {
        may_control().and(may_observe())
    }

    fn resource(&self) -> String {
        format!("broker/{}", self.broker)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Terms), Error> {
        let id = self.broker;
        let Long(duration_ms) = self.duration_ms;
        if !DURATIONS_MS.contains(&duration_ms) {
            return Err(Error::invalid(
                "The duration must be between 1 second and 30 days.",
            ));
        }
        let terms = Terms {
            duration: Duration::from_millis(duration_ms.unsigned_abs()),
            allows_unavailable: self.allows_unavailable,
        };

        let check = move |client| async move {
            maintenance::check(&client, &[id], terms).await?;
            Ok(maintenance::is_enforced(&client).await?)
        };
        let is_enforced = with_all_topics(call, OBSERVE, check).await?;

        let effect = if is_enforced {
            "Its leaders move to other brokers, and it can then be stopped. The balancer does not \
             replace its replicas meanwhile."
        } else {
            "The active controller is Apache Kafka, which does not enforce maintenance. Do not \
             stop other nodes at the same time. Leaders move when the broker shuts down."
        };
        let mut consequences = vec![effect.to_owned()];
        let mut options = vec![format!("--for={}s", duration_ms / 1000)];
        if self.allows_unavailable {
            options.push("--allow-unavailable".to_owned());
            let risk = "While the node is stopped, partitions and a quorum with too few members \
                        are unavailable.";
            consequences.push(risk.to_owned());
        }

        let preview = Preview {
            summary: format!("Begin the maintenance of broker {id}"),
            differences: vec![Difference {
                name: "maintenance".to_owned(),
                old: None,
                new: Some(duration_text(duration_ms)),
            }],
            consequences,
            command: command("broker maintenance begin", &id.to_string(), &options),
            confirm: self.allows_unavailable.then(|| id.to_string()),
        };
        Ok((preview, terms))
    }

    async fn apply(&self, call: &Call, terms: Terms) -> Result<(), Error> {
        let nodes = [self.broker];
        let begin = move |client| async move {
            // The command can wait until the node is safe to stop. An HTTP request fails at once
            // instead, so it has no progress to report.
            let no_wait = Waiting {
                limit: Duration::ZERO,
                report: &|_| {},
            };
            Ok(maintenance::begin(&client, &nodes, terms, no_wait).await?)
        };

        with_all_topics(call, OBSERVE, begin).await?;
        Ok(())
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct End {
    broker: u32,
}

impl Change for End {
    const NAME: &'static str = "end-maintenance";
    const SUMMARY: &'static str = "End the maintenance of a node";
    type Plan = i32;

    fn access() -> Access<Self> {
        may_control()
    }

    fn resource(&self) -> String {
        format!("broker/{}", self.broker)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, i32), Error> {
        let id = i32::try_from(self.broker)
            .map_err(|_| Error::invalid("The id of the broker is too large."))?;

        let effect = if maintenance::is_enforced(&call.client().await?).await? {
            "Its leaders return gradually, as soon as it is in all its ISRs."
        } else {
            "The active controller is Apache Kafka, so its leaders return with the next election \
             of preferred leaders."
        };

        let preview = Preview {
            summary: format!("End the maintenance of broker {id}"),
            differences: vec![Difference {
                name: "maintenance".to_owned(),
                old: None,
                new: None,
            }],
            consequences: vec![effect.to_owned()],
            command: command("broker maintenance end", &id.to_string(), &[]),
            confirm: None,
        };
        Ok((preview, id))
    }

    async fn apply(&self, call: &Call, id: i32) -> Result<(), Error> {
        Ok(maintenance::end(&call.client().await?, &[id]).await?)
    }
}

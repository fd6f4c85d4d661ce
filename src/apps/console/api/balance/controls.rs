//! Pause, automation and stop of the balancer.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_api::authorizer::Operation::{self, AlterConfigs, Describe, DescribeConfigs};
use ottla_client::{Client, join};
use ottla_client_operations::balancer::{self, Automation, Driver, Observation, Role};
use ottla_config::balancer::{BalancerSettings, Directive};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::status::observe;
use super::{
    OBSERVE, may_control, may_observe, own_configs, require_driver, shortened, with_all_topics,
};

use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Change, Difference, Preview};

/// A stop also removes the balancer's replicas from the throttle lists of topics.
const STOP: &[Operation] = &[Describe, DescribeConfigs, AlterConfigs];
/// No further round of a stop starts after this time.
const STOP_WAIT_MAX: Duration = Duration::from_secs(30);
const STOP_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of effects that the preview of a stop lists.
const EFFECTS_MAX: usize = 20;

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Pause {
    is_paused: bool,
}

impl Change for Pause {
    const NAME: &'static str = "pause-balancer";
    const SUMMARY: &'static str = "Pause or resume the balancer";
    type Plan = ();

    fn access() -> Access<Self> {
        may_control()
    }

    fn resource(&self) -> String {
        "cluster".to_owned()
    }

    async fn preview(&self, _: &Call) -> Result<(Preview, ()), Error> {
        let (verb, summary, consequence) = if self.is_paused {
            (
                "pause",
                "Pause the balancer",
                "No move starts, not even the repair of a dead broker. Running moves continue.",
            )
        } else {
            (
                "resume",
                "Resume the balancer",
                "The open requests and the automatic work continue.",
            )
        };
        let preview = Preview {
            summary: summary.to_owned(),
            differences: vec![Difference {
                name: Directive::Paused.to_string(),
                old: None,
                new: self.is_paused.then(|| Directive::VALUE.to_owned()),
            }],
            consequences: vec![consequence.to_owned()],
            command: format!("ottla balance {verb}"),
            confirm: None,
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, (): ()) -> Result<(), Error> {
        Ok(balancer::set_paused(&call.client().await?, self.is_paused).await?)
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Automate {
    /// Replaces the enabled kinds.
    kinds: Vec<String>,
}

impl Change for Automate {
    const NAME: &'static str = "automate-balancer";
    const SUMMARY: &'static str = "Choose the work that the balancer starts by itself";
    type Plan = BTreeSet<Automation>;

    fn access() -> Access<Self> {
        may_control().and(may_observe())
    }

    fn resource(&self) -> String {
        "cluster".to_owned()
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let find = |name: &String| Automation::ALL.into_iter().find(|kind| kind.name() == name);
        let Some(new) = self.kinds.iter().map(find).collect::<Option<Self::Plan>>() else {
            return Err(Error::invalid(format!(
                "The kinds are {}.",
                names(&Automation::ALL, ", ")
            )));
        };
        let configs = own_configs(call);
        let configs = configs
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let old = BalancerSettings::from_configs(configs).auto;
        if !new.is_subset(&old) {
            let check = |client| async move { require_driver(&Observation::read(&client).await?) };
            with_all_topics(call, OBSERVE, check).await?;
        }
        let state = |kinds: &Self::Plan, kind| {
            Some(if kinds.contains(kind) { "on" } else { "off" }.to_owned())
        };
        let differences = old.symmetric_difference(&new).map(|kind| Difference {
            name: kind.name().to_owned(),
            old: state(&old, kind),
            new: state(&new, kind),
        });
        let (mut commands, mut consequences) = (Vec::new(), Vec::new());
        for (verb, kinds, consequence) in [
            (
                "disable",
                &old - &new,
                "Running moves and open requests continue.",
            ),
            (
                "enable",
                &new - &old,
                "The balancer then starts moves without a confirmation.",
            ),
        ] {
            if !kinds.is_empty() {
                commands.push(format!("ottla balance {verb} {}", names(&kinds, ",")));
                consequences.push(consequence.to_owned());
            }
        }
        let preview = Preview {
            summary: if new.is_empty() {
                "Move nothing without a request".to_owned()
            } else {
                format!("Balance automatically: {}", names(&new, ", "))
            },
            differences: differences.collect(),
            consequences,
            command: commands.join(" && "),
            confirm: None,
        };
        Ok((preview, new))
    }

    async fn apply(&self, call: &Call, kinds: Self::Plan) -> Result<(), Error> {
        Ok(balancer::set_automation(&call.client().await?, &kinds).await?)
    }
}

fn names<'a>(kinds: impl IntoIterator<Item = &'a Automation>, separator: &str) -> String {
    join(kinds.into_iter().map(|kind| kind.name()), separator)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Stop {}

impl Change for Stop {
    const NAME: &'static str = "stop-balancer";
    const SUMMARY: &'static str =
        "Cancel all requests and moves of the balancer, and disable its automation";
    const FOLLOWS_TRAFFIC: bool = true;
    type Plan = ();

    fn access() -> Access<Self> {
        may_control().and(may_observe())
    }

    fn resource(&self) -> String {
        "cluster".to_owned()
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let progress =
            with_all_topics(call, STOP, |client| async move { observe(&client).await }).await?;
        let effects = progress.effects_of_stop();
        let mut consequences = shortened(
            effects.iter().map(|effect| sentence(effect)).collect(),
            EFFECTS_MAX,
        );
        let remark = "Incomplete copies are deleted, and the throttles and cordons of the \
                      balancer are removed. Moves of other tools continue.";
        consequences.push(remark.to_owned());
        let preview = Preview {
            summary: "Stop the balancer".to_owned(),
            differences: Vec::new(),
            consequences,
            command: "ottla balance stop".to_owned(),
            confirm: None,
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, (): ()) -> Result<(), Error> {
        with_all_topics(call, STOP, stop).await
    }
}

/// Executes the rounds of a stop. Unlike all other work, it must not depend on the built-in driver,
/// which may be failing.
async fn stop(client: Client) -> Result<(), Error> {
    let (mut driver, deadline) = (Driver::new(Role::Stop), Instant::now() + STOP_WAIT_MAX);
    loop {
        let why = match driver.step(&client).await {
            Ok(progress) if progress.is_stopped() => return Ok(()),
            Ok(progress) => progress.obstacles().first().map(ToString::to_string),
            Err(error) if error.is_denied() => return Err(error.into()),
            // The action may have lost a race with the built-in driver.
            Err(error) => Some(error.to_string()),
        };
        if Instant::now() >= deadline {
            let why = sentence(why.as_deref().unwrap_or("moves or throttles remain"));
            let message = format!("The balancer has not stopped completely. {why} Stop it again.");
            return Err(Error::new(Code::Unavailable, message));
        }
        sleep(STOP_INTERVAL).await;
    }
}

//! Pause, automation and stop of the balancer.
//!
//! The *balancer* moves replicas and leaders between brokers. Its *driver* is the loop on one
//! broker that plans and executes the moves in rounds. *Automation* is the work that it starts
//! without a request. A *stop* cancels all its requests and moves, and disables the automation. An
//! *observation* is the state of the whole cluster from which the balancer plans.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text. `FOLLOWS_TRAFFIC` marks a change whose preview varies with the traffic, so it
//! may differ from the one that the user has seen.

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
    OBSERVE, balancer_configs, may_control, may_observe, require_driver, shortened, with_all_topics,
};
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Change, Difference, Preview};

/// The permissions on each topic that a stop needs. It also removes the balancer's replicas from
/// the throttle lists of topics.
const STOP: &[Operation] = &[Describe, DescribeConfigs, AlterConfigs];
/// No further round of a stop starts after this time.
const STOP_WAIT_MAX: Duration = Duration::from_secs(30);
/// Pause between the rounds of a stop.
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

impl Automate {
    fn parse_kinds(&self) -> Result<BTreeSet<Automation>, Error> {
        let mut kinds = BTreeSet::new();
        for name in &self.kinds {
            let Some(kind) = Automation::ALL.into_iter().find(|kind| kind.name() == name) else {
                let why = format!("The kinds are {}.", names(&Automation::ALL, ", "));
                return Err(Error::invalid(why));
            };
            kinds.insert(kind);
        }
        Ok(kinds)
    }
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
        let new = self.parse_kinds()?;
        let old = enabled_kinds(call);

        let enabled = &new - &old;
        let disabled = &old - &new;

        // Only enabling needs a broker that runs the balancer.
        if !enabled.is_empty() {
            with_all_topics(call, OBSERVE, check_driver).await?;
        }

        let differences = old
            .symmetric_difference(&new)
            .map(|kind| switch_difference(kind, enabled.contains(kind)));

        let mut commands = Vec::new();
        let mut consequences = Vec::new();
        if !disabled.is_empty() {
            commands.push(format!("ottla balance disable {}", names(&disabled, ",")));
            consequences.push("Running moves and open requests continue.".to_owned());
        }
        if !enabled.is_empty() {
            commands.push(format!("ottla balance enable {}", names(&enabled, ",")));
            consequences.push("The balancer then starts moves without a confirmation.".to_owned());
        }

        let summary = if new.is_empty() {
            "Move nothing without a request".to_owned()
        } else {
            format!("Balance automatically: {}", names(&new, ", "))
        };
        let preview = Preview {
            summary,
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

/// Fails if no broker runs the balancer.
async fn check_driver(client: Client) -> Result<(), Error> {
    let observation = Observation::read(&client).await?;
    require_driver(&observation)
}

/// Describes that a kind of automation is switched on or off.
fn switch_difference(kind: &Automation, is_switched_on: bool) -> Difference {
    let (old, new) = if is_switched_on {
        ("off", "on")
    } else {
        ("on", "off")
    };
    Difference {
        name: kind.name().to_owned(),
        old: Some(old.to_owned()),
        new: Some(new.to_owned()),
    }
}

/// Returns the kinds of automation that are enabled now.
fn enabled_kinds(call: &Call) -> BTreeSet<Automation> {
    let configs = balancer_configs(call);
    let pairs = configs
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    BalancerSettings::from_configs(pairs).auto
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
        let sentences = effects.iter().map(|effect| sentence(effect)).collect();
        let mut consequences = shortened(sentences, EFFECTS_MAX);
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

/// Executes rounds until the balancer has stopped, or [`STOP_WAIT_MAX`] has passed.
///
/// The console runs its own driver for this, because a stop must also work while the driver on the
/// broker is failing.
async fn stop(client: Client) -> Result<(), Error> {
    let mut driver = Driver::new(Role::Stop);
    let deadline = Instant::now() + STOP_WAIT_MAX;

    loop {
        let obstacle = match driver.step(&client).await {
            Ok(progress) if progress.is_stopped() => return Ok(()),
            Ok(progress) => progress.obstacles().first().map(ToString::to_string),
            Err(error) if error.is_denied() => return Err(error.into()),
            // Other errors are retried. The driver on the broker runs at the same time, and may
            // have made a conflicting change.
            Err(error) => Some(error.to_string()),
        };

        if Instant::now() >= deadline {
            let why = sentence(obstacle.as_deref().unwrap_or("moves or throttles remain"));
            let message = format!("The balancer has not stopped completely. {why} Stop it again.");
            return Err(Error::new(Code::Unavailable, message));
        }
        sleep(STOP_INTERVAL).await;
    }
}

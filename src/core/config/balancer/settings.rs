//! Settings of the balancer, which are dynamic cluster-wide defaults.
//!
//! The balancer moves replicas and leaders between brokers. A repair replaces the replicas of an
//! offline broker or log directory. A drain empties one at the request of an operator.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::PREFIX;

const MIB: u64 = 1 << 20;

/// A kind of work that the balancer starts without a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Automation {
    /// Moves replicas to a broker that is almost empty.
    NewBrokers,
    /// Repairs a broker or log directory that stays offline.
    DeadBrokers,
    /// Moves replicas off a disk that is nearly full.
    Disks,
    /// Spreads the replicas of each partition over the racks.
    Racks,
    /// Evens out the leaders.
    Leaders,
    /// Evens out the replicas if a broker stays far from its share.
    Load,
}

impl Automation {
    pub const ALL: [Self; 6] = [
        Self::NewBrokers,
        Self::DeadBrokers,
        Self::Disks,
        Self::Racks,
        Self::Leaders,
        Self::Load,
    ];

    /// Returns its name in `ottla.balancer.auto`.
    pub fn name(self) -> &'static str {
        match self {
            Self::NewBrokers => "new-brokers",
            Self::DeadBrokers => "dead-brokers",
            Self::Disks => "disks",
            Self::Racks => "racks",
            Self::Leaders => "leaders",
            Self::Load => "load",
        }
    }
}

/// Settings of the balancer. The comment of each field starts with the name of its config, after
/// [`PREFIX`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalancerSettings {
    /// `auto`: the kinds of work that start without a command.
    pub auto: BTreeSet<Automation>,
    /// `repair.delay.ms`: how long a broker or log directory is offline before its replicas are
    /// replaced.
    pub repair_delay_ms: u64,
    /// `disk.max.percent`: usage at which replicas move off a log directory. The balancer derives
    /// its other disk thresholds from this one.
    pub disk_max_percent: u64,
    /// `rate`: bytes per second of all moves, for each broker and direction.
    pub rate: u64,
    /// `tolerance.percent`: deviation from the mean at which balancing stops.
    pub tolerance_percent: u64,
    /// `cooldown.ms`: minimum time before the automation copies a partition again only to even out
    /// the load.
    pub cooldown_ms: u64,
    /// `exclude.topics`: a Java regular expression. These topics move only for repairs, full disks
    /// and drains.
    pub exclude_topics: String,
}

impl Default for BalancerSettings {
    fn default() -> Self {
        Self {
            auto: BTreeSet::new(),
            repair_delay_ms: 30 * 60_000,
            disk_max_percent: 85,
            rate: 50 * MIB,
            tolerance_percent: 5,
            cooldown_ms: 6 * 3_600_000,
            exclude_topics: String::new(),
        }
    }
}

impl BalancerSettings {
    /// Reads the settings from configs. Ignores other configs and invalid values, which Apache
    /// Kafka's controller accepts.
    pub fn from_configs<'a>(configs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut settings = Self::default();
        for (name, value) in configs {
            let _ = settings.set(name, value);
        }

        settings
    }

    /// Changes the setting with this full name. The error says what is expected instead.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        const POSITIVE: RangeInclusive<u64> = 1..=1 << 50;
        let number = |range| parse_number(value, range);

        match name.strip_prefix(PREFIX).unwrap_or_default() {
            "auto" => self.auto = automations(value)?,
            "repair.delay.ms" => self.repair_delay_ms = number(POSITIVE)?,
            "disk.max.percent" => self.disk_max_percent = number(20..=90)?,
            "rate" => self.rate = number(POSITIVE)?,
            "tolerance.percent" => self.tolerance_percent = number(1..=100)?,
            "cooldown.ms" => self.cooldown_ms = number(POSITIVE)?,
            "exclude.topics" => value.clone_into(&mut self.exclude_topics),
            _ => return Err("the balancer has no such setting".to_owned()),
        }

        Ok(())
    }
}

fn parse_number(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    match text.trim().parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => Err(format!(
            "expected a number from {} to {}",
            range.start(),
            range.end()
        )),
    }
}

/// Parses the value of `auto`.
fn automations(list: &str) -> Result<BTreeSet<Automation>, String> {
    let names = list
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty());

    let mut kinds = BTreeSet::new();
    for name in names {
        let Some(kind) = Automation::ALL.into_iter().find(|kind| kind.name() == name) else {
            let allowed = Automation::ALL.map(Automation::name).join(", ");
            return Err(format!("expected a list of {allowed}"));
        };
        kinds.insert(kind);
    }

    Ok(kinds)
}

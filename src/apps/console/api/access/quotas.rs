//! Quotas of users, clients and IP addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ottla_api::authorizer::Operation::{AlterConfigs, DescribeConfigs};
use ottla_client::quotas::{Quota, QuotaEntity, QuotaEntityKind};
use ottla_client_operations::access::quotas::describe;
use serde::Deserialize;

use super::on_cluster;
use crate::api::paging::{Page, Paging, SortKey};
use crate::error::Error;
use crate::router::{Access, Call, Change, Difference, Preview, Route, command};

pub fn routes() -> Vec<Route> {
    let list = Route::get("quotas", "List quotas", on_cluster(DescribeConfigs), list);
    Route::change::<Edit>().into_iter().chain([list]).collect()
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Entity,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    /// With one of these, the list has only the quota of exactly this entity. An empty name selects
    /// the default.
    user: Option<String>,
    client_id: Option<String>,
    ip: Option<String>,
    #[serde(flatten)]
    paging: Paging<Column>,
}

async fn list(call: Call, query: ListQuery) -> Result<Page<Quota>, Error> {
    let parts = [
        (QuotaEntityKind::User, query.user),
        (QuotaEntityKind::ClientId, query.client_id),
        (QuotaEntityKind::Ip, query.ip),
    ];
    let parts = parts
        .into_iter()
        .filter_map(|(kind, name)| Some((kind, Some(name?).filter(|name| !name.is_empty()))));
    let (entity, paging): (QuotaEntity, _) = (parts.collect(), query.paging);
    let mut quotas = call.client().await?.quotas(&[]).await?;
    call.blocking(move |_| {
        quotas.retain(|quota| {
            (entity.is_empty() || quota.entity == entity)
                && paging.matches(&describe(&quota.entity))
        });
        paging.page(quotas, |quota| Some(SortKey::Text(describe(&quota.entity))))
    })
    .await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Edit {
    entity: QuotaEntity,
    /// `None` removes a limit.
    limits: BTreeMap<String, Option<f64>>,
}

impl Edit {
    /// Returns `ottla quota set`, `ottla quota delete`, or both.
    fn command(&self) -> String {
        let entity = self.entity.iter().map(|(kind, name)| {
            let (option, default) = match kind {
                QuotaEntityKind::User => ("--user", "--user-defaults"),
                QuotaEntityKind::ClientId => ("--client-id", "--client-defaults"),
                QuotaEntityKind::Ip => ("--ip", "--ip-defaults"),
            };
            name.as_ref()
                .map_or(default.to_owned(), |name| format!("{option}={name}"))
        });
        let (mut set, mut deleted) = (Vec::new(), Vec::new());
        for (name, value) in &self.limits {
            match value {
                Some(value) => set.push(format!("{name}={value}")),
                None => deleted.push(name.clone()),
            }
        }
        let verbs = [("set", set), ("delete", deleted)].into_iter();
        let commands = verbs
            .filter(|(_, limits)| !limits.is_empty())
            .map(|(verb, limits)| {
                let arguments: Vec<String> = entity.clone().chain(limits).collect();
                command("quota", verb, &arguments)
            });
        commands.collect::<Vec<_>>().join(" && ")
    }
}

impl Change for Edit {
    const NAME: &'static str = "edit-quota";
    const SUMMARY: &'static str = "Set or remove limits of a quota";
    type Plan = Vec<(String, Option<f64>)>;

    fn access() -> Access<Self> {
        on_cluster(AlterConfigs)
    }

    fn resource(&self) -> String {
        format!("quota/{}", describe(&self.entity))
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        // The controller would look up a host name in the DNS, for each preview.
        if let Some(Some(ip)) = self.entity.get(&QuotaEntityKind::Ip)
            && ip.parse::<IpAddr>().is_err()
        {
            return Err(Error::invalid(format!(
                "{ip} is not an IP address. For a host name, use ottla quota."
            )));
        }
        if self.limits.is_empty() {
            return Err(Error::invalid("Name at least one limit."));
        }
        let changes: Self::Plan = self.limits.clone().into_iter().collect();
        let client = call.client().await?;
        client.alter_quotas(&self.entity, &changes, true).await?;
        let mut old = BTreeMap::new();
        if call.allows_on_cluster(DescribeConfigs) {
            let mut quotas = client.quotas(&[]).await?.into_iter();
            old.extend(
                quotas
                    .find(|quota| quota.entity == self.entity)
                    .into_iter()
                    .flat_map(|quota| quota.limits),
            );
        }
        let differences = changes.iter().map(|(name, new)| Difference {
            name: name.clone(),
            old: old.get(name).map(f64::to_string),
            new: new.as_ref().map(f64::to_string),
        });
        let is_removal = self.limits.values().all(Option::is_none);
        let (verb, consequence) = if is_removal {
            (
                "Remove",
                "A less specific quota applies instead, if there is one.",
            )
        } else {
            (
                "Set",
                "Each broker enforces the limits separately, and delays clients that exceed them.",
            )
        };
        let name = self.entity.values().flatten().next();
        let preview = Preview {
            summary: format!("{verb} limits of {}", describe(&self.entity)),
            differences: differences.collect(),
            consequences: vec![consequence.to_owned()],
            command: self.command(),
            confirm: is_removal.then(|| name.map_or("default", String::as_str).to_owned()),
        };
        Ok((preview, changes))
    }

    async fn apply(&self, call: &Call, changes: Self::Plan) -> Result<(), Error> {
        Ok(call
            .client()
            .await?
            .alter_quotas(&self.entity, &changes, false)
            .await?)
    }
}

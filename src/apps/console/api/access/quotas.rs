//! Quotas of users, clients and IP addresses.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ottla_api::authorizer::Operation::{AlterConfigs, DescribeConfigs};
use ottla_client::Client;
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
    let mut entity = QuotaEntity::new();
    for (kind, name) in parts {
        if let Some(name) = name {
            // In an entity, the default has no name.
            entity.insert(kind, (!name.is_empty()).then_some(name));
        }
    }

    let paging = query.paging;
    let mut quotas = call.client().await?.quotas(&[]).await?;
    call.blocking(move |_| {
        quotas.retain(|quota| {
            let is_selected = entity.is_empty() || quota.entity == entity;
            is_selected && paging.matches(&describe(&quota.entity))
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
    /// Rejects a change without limits, and a host name in the place of an IP address.
    fn validate(&self) -> Result<(), Error> {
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
        Ok(())
    }

    /// Reads the limits that the entity has now. They are empty if the user may not see them:
    /// AlterConfigs implies DescribeConfigs, but an ACL can deny the latter.
    async fn read_old_limits(
        &self,
        call: &Call,
        client: &Client,
    ) -> Result<BTreeMap<String, f64>, Error> {
        if !call.allows_on_cluster(DescribeConfigs) {
            return Ok(BTreeMap::new());
        }

        let quotas = client.quotas(&[]).await?;
        let quota = quotas.into_iter().find(|quota| quota.entity == self.entity);
        Ok(quota.map(|quota| quota.limits).unwrap_or_default())
    }

    /// Returns the text that confirms a removal: the first name in the entity, or `default` if it
    /// consists only of defaults.
    fn confirmation(&self) -> String {
        match self.entity.values().flatten().next() {
            Some(name) => name.clone(),
            None => "default".to_owned(),
        }
    }

    /// Returns `ottla quota set`, `ottla quota delete`, or both.
    fn command(&self) -> String {
        let mut set = Vec::new();
        let mut deleted = Vec::new();
        for (name, value) in &self.limits {
            match value {
                Some(value) => set.push(format!("{name}={value}")),
                None => deleted.push(name.clone()),
            }
        }

        let mut commands = Vec::new();
        for (verb, limits) in [("set", set), ("delete", deleted)] {
            if !limits.is_empty() {
                let mut arguments = self.entity_options();
                arguments.extend(limits);
                commands.push(command("quota", verb, &arguments));
            }
        }
        commands.join(" && ")
    }

    /// Returns the options of `ottla quota` that select the entity.
    fn entity_options(&self) -> Vec<String> {
        let mut options = Vec::new();
        for (kind, name) in &self.entity {
            let (option, default_option) = match kind {
                QuotaEntityKind::User => ("--user", "--user-defaults"),
                QuotaEntityKind::ClientId => ("--client-id", "--client-defaults"),
                QuotaEntityKind::Ip => ("--ip", "--ip-defaults"),
            };
            options.push(match name {
                Some(name) => format!("{option}={name}"),
                None => default_option.to_owned(),
            });
        }
        options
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
        self.validate()?;

        let changes: Self::Plan = self.limits.clone().into_iter().collect();
        let client = call.client().await?;
        let validate_only = true;
        client
            .alter_quotas(&self.entity, &changes, validate_only)
            .await?;

        let old_limits = self.read_old_limits(call, &client).await?;
        let differences = changes.iter().map(|(name, new)| Difference {
            name: name.clone(),
            old: old_limits.get(name).map(f64::to_string),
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

        let preview = Preview {
            summary: format!("{verb} limits of {}", describe(&self.entity)),
            differences: differences.collect(),
            consequences: vec![consequence.to_owned()],
            command: self.command(),
            confirm: is_removal.then(|| self.confirmation()),
        };
        Ok((preview, changes))
    }

    async fn apply(&self, call: &Call, changes: Self::Plan) -> Result<(), Error> {
        let client = call.client().await?;
        let validate_only = false;
        Ok(client
            .alter_quotas(&self.entity, &changes, validate_only)
            .await?)
    }
}

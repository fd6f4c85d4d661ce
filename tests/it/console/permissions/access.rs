//! Comparisons of the routes for users, ACLs, quotas and delegation tokens.

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, CreateDelegationTokenRequest, DeleteAclsRequest,
    DescribeClientQuotasRequest, DescribeDelegationTokenRequest,
    DescribeUserScramCredentialsRequest,
};
use serde_json::json;

use super::{User, is_authorized, text};
use crate::acls;
use crate::cluster::until;
use crate::console::Browser;
use crate::console::access::wait_for_preview;

pub(super) fn compare(user: &mut User) {
    compare_reads(user);
    compare_users_and_acls(user);
    compare_quotas(user);
    compare_tokens(user);
}

fn compare_reads(user: &mut User) {
    let request = DescribeUserScramCredentialsRequest::default();
    let describe = is_authorized(user.kafka.call(0, &request).error_code);
    for route in ["users", "acls"] {
        user.compare_get(route, describe);
    }

    let summary = user.page.get("access").json();
    user.compare(
        "access",
        !summary["allows_without_acls"].is_null(),
        describe,
    );

    let found = user.page.get("search?q=u1").json();
    user.compare("search", found["items"][0]["kind"] == "user", describe);

    // The prefix `tN-` belongs to the user `uN`.
    let name = user.prefix.replace('t', "u").replace('-', "");
    let topic = user.topic.clone();
    let check = format!(
        "acls/check?principal={name}&operation=describe&resource_type=topic&resource={topic}"
    );
    user.compare_get(&check, describe);

    let mut admin = Browser::logged_in(&user.nodes[1], "admin", "p");
    let answer = admin.get(&check).json();
    let by_kafka = user.may_describe_topic();
    user.compare(&check, answer["is_allowed"] == true, by_kafka);
}

fn compare_users_and_acls(user: &mut User) {
    let request = DeleteAclsRequest::default().with_filters(vec![acls::filter(Some("unused"))]);
    let alter = is_authorized(user.kafka.call(3, &request).filter_results[0].error_code);

    let name = format!("{}user", user.prefix);
    let login = json!({"user": name, "password": "p"});
    let rule = json!({"principal": format!("User:{name}"), "permission": "allow", "host": "*"});
    let resource = json!({"resource_type": "topic", "name": name, "pattern_type": "literal"});
    let mut created = rule.clone();
    let mut deleted = rule;
    created["grants"] = json!([{"resource": resource, "operations": ["read"]}]);
    deleted["resource"] = resource;
    deleted["operations"] = json!(["read"]);

    for (name, change) in [
        ("create-user", login.clone()),
        ("create-acls", created),
        ("delete-acls", deleted),
        ("change-password", login),
        ("delete-user", json!({"user": name})),
    ] {
        if alter {
            wait_for_preview(&mut user.page, name, &change);
        }
        user.compare_change(name, &change, alter);
    }
}

fn compare_quotas(user: &mut User) {
    let response = user.kafka.call(1, &DescribeClientQuotasRequest::default());
    let describe = is_authorized(response.error_code);
    user.compare_get("quotas", describe);

    let entity = EntityData::default().with_entity_type(text("user"));
    let entry = EntryData::default().with_entity(vec![entity]);
    let request = AlterClientQuotasRequest::default()
        .with_entries(vec![entry])
        .with_validate_only(true);
    let alter = is_authorized(user.kafka.call(1, &request).entries[0].error_code);
    let change = json!({"entity": {"user": "unused"}, "limits": {"request_percentage": null}});
    user.compare_change("edit-quota", &change, alter);
}

/// Each user leaves a token behind, which the later users must not see.
fn compare_tokens(user: &mut User) {
    let create = CreateDelegationTokenRequest::default().with_owner_principal_name(None);
    let to_expire = user.kafka.call(3, &create);
    let kept = user.kafka.call(3, &create);

    let mut by_kafka = Vec::new();
    until("the broker has the tokens", || {
        let request = DescribeDelegationTokenRequest::default().with_owners(None);
        by_kafka = user.kafka.call(3, &request).tokens;
        by_kafka.iter().any(|token| token.token_id == kept.token_id)
    });

    let listed = user.page.get("tokens").json();
    user.compare("tokens", listed["total"] == by_kafka.len(), true);
    user.compare_change(
        "expire-token",
        &json!({"token": to_expire.token_id.as_str()}),
        true,
    );
}

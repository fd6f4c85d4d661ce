//! Delegation tokens (KIP-48, KIP-900). The HMAC of a token is not in its record: it is derived
//! from the token id and a secret key that the nodes share.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_base::ids::uuid_to_string;
use ottla_config::{Settings as _, keys};

use super::{Controller, Outcome, Problem};
use crate::image::Image;
use crate::records::{DelegationTokenRecord, RemoveDelegationTokenRecord};

/// Maximum number of expired tokens removed at a time.
const REMOVED_PER_PASS_MAX: usize = 1000;

/// A CreateDelegationToken request. Principals include their type, for example `User:alice`.
#[derive(Clone, Debug)]
pub struct CreateToken {
    pub owner: String,
    pub requester: String,
    pub renewers: Vec<String>,
    /// Zero or a negative value selects the maximum lifetime.
    pub lifetime_ms: i64,
}

/// Change of a token's expiry time.
#[derive(Clone, Debug)]
pub struct TokenChange {
    pub token_id: String,
    /// Principal that requests the change.
    pub principal: String,
    /// Time from now until the token expires. In a renewal, zero or a negative value selects
    /// `delegation.token.expiry.time.ms`. In an expiry request, a negative value removes the token.
    pub period_ms: i64,
}

impl Controller {
    /// Creates a token and returns it. It expires after `delegation.token.expiry.time.ms` unless it
    /// is renewed.
    pub fn create_token(
        &mut self,
        image: &Image,
        request: CreateToken,
        now_ms: i64,
    ) -> Result<Outcome<DelegationTokenRecord>, Problem> {
        check_version(image)?;

        let lifetime_max_ms = self.config.get(keys::DELEGATION_TOKEN_MAX_LIFETIME_MS);
        let lifetime_ms = granted_ms(lifetime_max_ms, request.lifetime_ms);
        let max_timestamp = now_ms.saturating_add(lifetime_ms);
        let period_end_ms = now_ms.saturating_add(self.token_period_ms());
        let token_id = self.random.uuid();

        let token = DelegationTokenRecord {
            owner: request.owner,
            requester: request.requester,
            renewers: request.renewers,
            issue_timestamp: now_ms,
            max_timestamp,
            expiration_timestamp: period_end_ms.min(max_timestamp),
            token_id: uuid_to_string(token_id),
        };
        Ok(Outcome::new(vec![token.clone().into()], token))
    }

    /// Renews a token and returns its new expiry time.
    pub fn renew_token(
        &self,
        image: &Image,
        change: &TokenChange,
        now_ms: i64,
    ) -> Result<Outcome<i64>, Problem> {
        let token = find(image, change)?;
        if is_expired(token, now_ms) {
            return Err(refusal(ErrorCode::DelegationTokenExpired));
        }
        check_renewer(token, change)?;

        let period_ms = granted_ms(self.token_period_ms(), change.period_ms);
        Ok(set_expiry(token, now_ms.saturating_add(period_ms)))
    }

    /// Sets the expiry time of a token, or removes it immediately if the period is negative.
    /// Returns the expiry time.
    pub fn expire_token(
        &self,
        image: &Image,
        change: &TokenChange,
        now_ms: i64,
    ) -> Result<Outcome<i64>, Problem> {
        let token = find(image, change)?;
        check_renewer(token, change)?;

        if change.period_ms < 0 {
            return Ok(Outcome::new(vec![removal(token).into()], now_ms));
        }

        if is_expired(token, now_ms) {
            return Err(refusal(ErrorCode::DelegationTokenExpired));
        }
        Ok(set_expiry(token, now_ms.saturating_add(change.period_ms)))
    }

    /// Removes expired tokens. The response is true if more may remain.
    pub fn remove_old_tokens(&self, image: &Image, now_ms: i64) -> Outcome<bool> {
        let records: Vec<_> = image
            .delegation_tokens
            .values()
            .filter(|token| is_expired(token, now_ms))
            .take(REMOVED_PER_PASS_MAX)
            .map(|token| removal(token).into())
            .collect();

        let may_have_more = records.len() == REMOVED_PER_PASS_MAX;
        Outcome::new(records, may_have_more)
    }

    fn token_period_ms(&self) -> i64 {
        self.config.get(keys::DELEGATION_TOKEN_EXPIRY_TIME_MS)
    }
}

/// Returns the requested duration if it is positive and within the maximum, or else the maximum.
fn granted_ms(max_ms: i64, requested_ms: i64) -> i64 {
    if requested_ms > 0 {
        requested_ms.min(max_ms)
    } else {
        max_ms
    }
}

fn refusal(code: ErrorCode) -> Problem {
    Problem::new(code, code.name())
}

fn check_version(image: &Image) -> Result<(), Problem> {
    if image.features.metadata_version().has_delegation_tokens() {
        Ok(())
    } else {
        Err(refusal(ErrorCode::UnsupportedVersion))
    }
}

fn find<'a>(
    image: &'a Image,
    change: &TokenChange,
) -> Result<&'a Arc<DelegationTokenRecord>, Problem> {
    check_version(image)?;
    let token = image.delegation_tokens.get(&change.token_id);
    token.ok_or_else(|| refusal(ErrorCode::DelegationTokenNotFound))
}

/// Only the owner and the renewers of a token may change its expiry time.
fn check_renewer(token: &DelegationTokenRecord, change: &TokenChange) -> Result<(), Problem> {
    if token.owner == change.principal || token.renewers.contains(&change.principal) {
        Ok(())
    } else {
        Err(refusal(ErrorCode::DelegationTokenOwnerMismatch))
    }
}

fn is_expired(token: &DelegationTokenRecord, now_ms: i64) -> bool {
    token.max_timestamp.min(token.expiration_timestamp) < now_ms
}

/// Lets the token expire at `end_ms`, but not after its maximum lifetime. The response is the new
/// expiry time.
fn set_expiry(token: &DelegationTokenRecord, end_ms: i64) -> Outcome<i64> {
    let expiration_timestamp = end_ms.min(token.max_timestamp);
    let token = DelegationTokenRecord {
        expiration_timestamp,
        ..token.clone()
    };
    Outcome::new(vec![token.into()], expiration_timestamp)
}

fn removal(token: &DelegationTokenRecord) -> RemoveDelegationTokenRecord {
    RemoveDelegationTokenRecord {
        token_id: token.token_id.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::TestController;
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn apply<T>(image: &mut Image, outcome: Outcome<T>) -> T {
        for record in &outcome.records {
            let offset = image.offset + 1;
            image
                .apply(record, offset, &mut crate::Delta::default())
                .unwrap();
        }
        outcome.response
    }

    fn create(
        harness: &mut TestController,
        image: &mut Image,
        lifetime_ms: i64,
    ) -> DelegationTokenRecord {
        let request = CreateToken {
            owner: "User:alice".to_owned(),
            requester: "User:admin".to_owned(),
            renewers: vec!["User:bob".to_owned()],
            lifetime_ms,
        };
        let created = harness.controller.create_token(image, request, 1000);
        apply(image, created.unwrap())
    }

    fn change(token: &DelegationTokenRecord, principal: &str, period_ms: i64) -> TokenChange {
        TokenChange {
            token_id: token.token_id.clone(),
            principal: principal.to_owned(),
            period_ms,
        }
    }

    #[test]
    fn tokens_expire_after_their_maximum_lifetime() {
        let mut harness = TestController::started();
        let mut image = harness.image();

        let token = create(&mut harness, &mut image, -1);
        assert_eq!(
            (token.max_timestamp, token.expiration_timestamp),
            (1000 + 7 * DAY_MS, 1000 + DAY_MS)
        );

        let short = create(&mut harness, &mut image, 500);
        assert_eq!(
            (short.max_timestamp, short.expiration_timestamp),
            (1500, 1500)
        );

        let renew = |image: &Image, period_ms, now_ms| {
            let renewed = harness.controller.renew_token(
                image,
                &change(&token, "User:bob", period_ms),
                now_ms,
            );
            renewed
                .map(|outcome| outcome.response)
                .map_err(|problem| problem.code)
        };
        assert_eq!(renew(&image, 10, 2000), Ok(2010));
        assert_eq!(renew(&image, 9 * DAY_MS, 2000), Ok(2000 + DAY_MS));
        assert_eq!(renew(&image, 0, DAY_MS), Ok(2 * DAY_MS));
        assert_eq!(
            renew(&image, 0, 1001 + DAY_MS),
            Err(ErrorCode::DelegationTokenExpired)
        );

        let too_early = harness.controller.remove_old_tokens(&image, 1500);
        assert!(too_early.records.is_empty());
        let removed = harness.controller.remove_old_tokens(&image, 1501);
        let more = apply(&mut image, removed);
        assert!(!more && image.delegation_tokens.contains_key(&token.token_id));
        assert_eq!(image.delegation_tokens.len(), 1);
    }

    #[test]
    fn only_owner_and_renewers_change_a_token() {
        let mut harness = TestController::started();
        let mut image = harness.image();
        let token = create(&mut harness, &mut image, 0);
        let mut expire = |principal: &str, period_ms| {
            let change = change(&token, principal, period_ms);
            let expired = harness.controller.expire_token(&image, &change, 5000);
            expired
                .map(|outcome| apply(&mut image, outcome))
                .map_err(|problem| problem.code)
        };

        // The requester of a token for another owner cannot expire it.
        assert_eq!(
            expire("User:admin", -1),
            Err(ErrorCode::DelegationTokenOwnerMismatch)
        );

        assert_eq!(expire("User:bob", 10), Ok(5010));
        assert_eq!(expire("User:alice", i64::MAX), Ok(1000 + 7 * DAY_MS));
        assert_eq!(expire("User:alice", -1), Ok(5000));
        assert_eq!(
            expire("User:alice", -1),
            Err(ErrorCode::DelegationTokenNotFound)
        );
    }
}

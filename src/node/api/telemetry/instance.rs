//! State of a client that pushes metrics: the times of its last requests, to enforce the push
//! interval.

use ottla_base::{ErrorCode, Uuid};

use super::subscription::Subscription;
use crate::Ctx;

/// State of a client instance. It is stored with the connection, so a client that reconnects starts
/// with a new state.
#[derive(Debug, Default)]
pub struct TelemetryState {
    id: Uuid,
    subscription_id: i32,
    interval_ms: i64,

    /// Times of the last GetTelemetrySubscriptions and PushTelemetry requests that started an
    /// interval.
    last_get_ms: Option<i64>,
    last_push_ms: Option<i64>,
    last_error: Option<ErrorCode>,
    /// Whether the client has sent its last push.
    has_terminated: bool,
}

impl TelemetryState {
    /// Runs `f` on the connection's client instance.
    pub fn with(
        ctx: &Ctx,
        id: Uuid,
        subscription: &Subscription,
        f: impl FnOnce(&mut Self) -> Result<(), ErrorCode>,
    ) -> Result<(), ErrorCode> {
        let run = |instance: &mut Self| instance.for_subscription(id, subscription, f);
        ctx.connection.state.with(run)
    }

    /// Runs `f`, which checks a request, on the state for this instance id and subscription.
    ///
    /// A connection stores the state of only one client instance. If the id or the subscription
    /// differs from the stored one, `f` runs on a fresh state, which then replaces the stored
    /// state. The exception is a rejected request with another instance id: it leaves the stored
    /// state unchanged.
    fn for_subscription(
        &mut self,
        id: Uuid,
        subscription: &Subscription,
        f: impl FnOnce(&mut Self) -> Result<(), ErrorCode>,
    ) -> Result<(), ErrorCode> {
        let is_same_instance = self.id == id;
        if is_same_instance && self.subscription_id == subscription.id {
            return f(self);
        }

        let mut new_state = Self::new(id, subscription);
        let result = f(&mut new_state);
        if result.is_err() && !is_same_instance {
            return result;
        }

        *self = new_state;
        result
    }

    fn new(id: Uuid, subscription: &Subscription) -> Self {
        Self {
            id,
            subscription_id: subscription.id,
            interval_ms: i64::from(subscription.interval_ms),
            ..Self::default()
        }
    }

    /// Admits and records a GetTelemetrySubscriptions request. The client may send one after the
    /// push interval, or at once after an error about its subscription or compression type.
    pub fn admit_get(&mut self, now_ms: i64) -> Result<(), ErrorCode> {
        let must_resubscribe = matches!(
            self.last_error,
            Some(ErrorCode::UnknownSubscriptionId | ErrorCode::UnsupportedCompressionType)
        );
        // The later of the two; `None` is less than any time.
        let last_request_ms = self.last_get_ms.max(self.last_push_ms);

        let result = if self.is_due(last_request_ms, now_ms) {
            self.last_get_ms = Some(now_ms);
            Ok(())
        } else if must_resubscribe {
            // The error has forced this request, so it is accepted early and starts no new
            // interval.
            Ok(())
        } else {
            Err(ErrorCode::ThrottlingQuotaExceeded)
        };

        self.last_error = result.err();
        result
    }

    /// Checks whether the client may push now, and if so calls `process` to validate and store the
    /// metrics. The client may push once after it has requested the subscription, then once per
    /// interval, and a last time when it terminates.
    pub fn push(
        &mut self,
        now_ms: i64,
        terminating: bool,
        process: impl FnOnce() -> Result<(), ErrorCode>,
    ) -> Result<(), ErrorCode> {
        let result = self
            .admit_push(now_ms, terminating)
            .and_then(|()| process());

        self.last_error = result.err();
        self.has_terminated |= terminating;
        result
    }

    fn admit_push(&mut self, now_ms: i64, terminating: bool) -> Result<(), ErrorCode> {
        if self.has_terminated {
            return Err(ErrorCode::InvalidRequest);
        }

        if self.is_first_push_after_get() || self.is_due(self.last_push_ms, now_ms) {
            self.last_push_ms = Some(now_ms);
            return Ok(());
        }

        // The last push of a terminating client is accepted even before the interval has passed.
        if terminating {
            Ok(())
        } else {
            Err(ErrorCode::ThrottlingQuotaExceeded)
        }
    }

    fn is_first_push_after_get(&self) -> bool {
        match (self.last_get_ms, self.last_push_ms) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(get_ms), Some(push_ms)) => push_ms < get_ms,
        }
    }

    fn is_due(&self, last_ms: Option<i64>, now_ms: i64) -> bool {
        last_ms.is_none_or(|last_ms| now_ms - last_ms >= self.interval_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance() -> TelemetryState {
        TelemetryState {
            interval_ms: 1000,
            ..TelemetryState::default()
        }
    }

    fn accept() -> Result<(), ErrorCode> {
        Ok(())
    }

    const THROTTLED: Result<(), ErrorCode> = Err(ErrorCode::ThrottlingQuotaExceeded);

    // Request sequences and expected results were recorded from Apache Kafka 4.3.1.

    #[test]
    fn clients_may_send_one_request_per_interval() {
        let mut client = instance();
        assert_eq!(client.admit_get(10), Ok(()));
        assert_eq!(client.admit_get(11), THROTTLED);
        assert_eq!(client.push(12, false, accept), Ok(()));
        assert_eq!(client.push(13, false, accept), THROTTLED);
        assert_eq!(client.push(1012, false, accept), Ok(()));
        assert_eq!(client.admit_get(1013), THROTTLED);
        assert_eq!(client.admit_get(2012), Ok(()));
    }

    #[test]
    fn clients_may_retry_immediately_after_an_error() {
        let mut client = instance();
        let reject = || Err(ErrorCode::UnknownSubscriptionId);

        assert_eq!(
            client.push(10, false, reject),
            Err(ErrorCode::UnknownSubscriptionId)
        );
        assert_eq!(client.admit_get(10), Ok(()));
        assert_eq!(client.push(11, false, accept), THROTTLED);
        assert_eq!(client.admit_get(12), THROTTLED);
    }

    #[test]
    fn a_refused_request_with_another_instance_id_changes_nothing() {
        let subscription = Subscription {
            id: 1,
            metrics: Vec::new(),
            interval_ms: 1000,
        };
        let own = Uuid::from_u128(1);
        let other = Uuid::from_u128(2);

        let mut client = TelemetryState::default();
        let mut call = |id, f: &dyn Fn(&mut TelemetryState) -> Result<(), ErrorCode>| {
            client.for_subscription(id, &subscription, f)
        };

        assert_eq!(call(own, &|client| client.admit_get(10)), Ok(()));

        let reject = || Err(ErrorCode::UnknownSubscriptionId);
        let pushed = call(other, &|client| client.push(11, false, reject));
        assert_eq!(pushed, Err(ErrorCode::UnknownSubscriptionId));

        assert_eq!(call(own, &|client| client.admit_get(12)), THROTTLED);
        assert_eq!(call(other, &|client| client.admit_get(13)), Ok(()));
    }

    #[test]
    fn a_terminating_push_is_accepted_once_at_any_time() {
        let mut client = instance();
        assert_eq!(client.admit_get(10), Ok(()));
        assert_eq!(client.push(11, false, accept), Ok(()));
        assert_eq!(client.push(12, true, accept), Ok(()));
        assert_eq!(
            client.push(13, true, accept),
            Err(ErrorCode::InvalidRequest)
        );
        assert_eq!(
            client.push(14, false, accept),
            Err(ErrorCode::InvalidRequest)
        );
    }
}

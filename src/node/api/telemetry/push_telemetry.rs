//! PushTelemetry (72), version 0: validates the metrics as Kafka does. With
//! `ottla.client.telemetry.enable`, it stores them for the application of the connection; otherwise
//! it discards them.
//!
//! An *application* is the set of client connections that Ottla's activity statistics report
//! together.

use kafka_protocol::messages::{PushTelemetryRequest, PushTelemetryResponse};
use ottla_base::ErrorCode;
use ottla_config::{Settings, keys};
use ottla_storage::batch::{Codec, compression};

use super::instance::TelemetryState;
use super::subscription::{ACCEPTED_CODECS, Subscription};
use crate::{Ctx, MaybeReady};

/// Code for no compression. It is always accepted and therefore not listed.
const UNCOMPRESSED: i8 = 0;

pub fn handle(ctx: &Ctx, request: PushTelemetryRequest) -> MaybeReady<PushTelemetryResponse> {
    let error = push(ctx, &request).err().unwrap_or(ErrorCode::None);
    MaybeReady::Now(PushTelemetryResponse::default().with_error_code(error.code()))
}

fn push(ctx: &Ctx, request: &PushTelemetryRequest) -> Result<(), ErrorCode> {
    let id = request.client_instance_id;
    if id.is_nil() {
        return Err(ErrorCode::InvalidRequest);
    }

    let subscription = Subscription::of_client(ctx, id);
    let now_ms = ctx.monotonic_ms();
    TelemetryState::with(ctx, id, &subscription, |instance| {
        instance.push(now_ms, request.terminating, || {
            process_metrics(ctx, request, &subscription)
        })
    })
}

/// Validates the metrics, and stores them if client telemetry is enabled.
fn process_metrics(
    ctx: &Ctx,
    request: &PushTelemetryRequest,
    subscription: &Subscription,
) -> Result<(), ErrorCode> {
    let config = &ctx.node.config;
    let bytes_max = usize::try_from(config.get(keys::TELEMETRY_MAX_BYTES)).unwrap_or(0);
    let codec = request.compression_type;

    if request.subscription_id != subscription.id {
        return Err(ErrorCode::UnknownSubscriptionId);
    }
    if codec != UNCOMPRESSED && !ACCEPTED_CODECS.contains(&codec) {
        return Err(ErrorCode::UnsupportedCompressionType);
    }
    if request.metrics.len() > bytes_max {
        return Err(ErrorCode::TelemetryTooLarge);
    }

    let metrics = decompress(codec, &request.metrics, bytes_max)?;
    // Only the connections of clients have counters.
    if config.get(keys::OTTLA_CLIENT_TELEMETRY_ENABLE)
        && let Some(counters) = ctx.counters()
        && !metrics.is_empty()
    {
        counters.record_telemetry(request.client_instance_id, &metrics);
    }
    Ok(())
}

/// Rejects metrics with INVALID_RECORD if they cannot be decompressed or have more than `bytes_max`
/// bytes after decompression.
fn decompress(codec: i8, metrics: &[u8], bytes_max: usize) -> Result<Vec<u8>, ErrorCode> {
    if metrics.is_empty() {
        return Ok(Vec::new());
    }

    let codec =
        Codec::from_attributes(codec.into()).map_err(|_| ErrorCode::UnsupportedCompressionType)?;
    compression::decompress(codec, metrics, bytes_max).map_err(|_| ErrorCode::InvalidRecord)
}

#[cfg(test)]
mod tests {
    use ottla_storage::batch::Compression;

    use super::*;

    // The responses were recorded from Apache Kafka 4.3.1.
    #[test]
    fn metrics_must_be_compressed_as_declared() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let id = i8::try_from(codec.bits()).unwrap();
            let metrics =
                compression::compress(Compression::of(codec), &mut &[0; 1000][..]).unwrap();

            assert_eq!(
                decompress(id, &metrics, 1000),
                Ok(vec![0; 1000]),
                "{codec:?}"
            );
            assert_eq!(decompress(id, b"", 1000), Ok(Vec::new()), "{codec:?}");
            assert_eq!(
                decompress(id, &metrics, 999),
                Err(ErrorCode::InvalidRecord),
                "{codec:?}"
            );
            assert_eq!(
                decompress(id, b"abc", 1000),
                Err(ErrorCode::InvalidRecord),
                "{codec:?}"
            );
        }

        assert_eq!(decompress(UNCOMPRESSED, b"abc", 1000), Ok(b"abc".to_vec()));
    }
}

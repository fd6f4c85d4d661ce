//! Options of the commands that write records.

use clap::{Args, ValueEnum};
use ottla_client::ProducerSettings;
use ottla_storage::batch::{Codec, Compression};

#[derive(Args, Clone, Copy, Debug)]
pub struct ProducerOptions {
    /// Compression of the records. Default: compression.type in the client's settings, or else
    /// none.
    #[arg(short = 'z', long, value_enum)]
    compression: Option<CodecName>,
    /// Replicas that must have a record before it counts as written. Default: acks in the client's
    /// settings, or else all.
    #[arg(long, value_enum)]
    acks: Option<Acks>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CodecName {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Acks {
    /// All in-sync replicas.
    #[value(alias = "-1")]
    All,
    /// Only the leader.
    #[value(name = "1", alias = "leader")]
    Leader,
    /// None. Errors are not noticed.
    #[value(name = "0", alias = "none")]
    None,
}

impl ProducerOptions {
    /// Overrides the producer settings with the options given on the command line.
    pub fn apply(self, settings: &mut ProducerSettings) {
        if let Some(codec) = self.compression {
            settings.compression = Compression::of(match codec {
                CodecName::None => Codec::None,
                CodecName::Gzip => Codec::Gzip,
                CodecName::Snappy => Codec::Snappy,
                CodecName::Lz4 => Codec::Lz4,
                CodecName::Zstd => Codec::Zstd,
            });
        }

        if let Some(acks) = self.acks {
            settings.acks = match acks {
                Acks::All => -1,
                Acks::Leader => 1,
                Acks::None => 0,
            };
            // Idempotence requires `acks=all`.
            settings.is_idempotent = settings.acks == -1;
        }
    }
}

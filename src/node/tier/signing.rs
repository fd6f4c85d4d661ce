//! Hashes for the signatures of S3 requests. The provider of `object_store` hashes an upload part
//! of 8 MiB in one go, which delays the requests of clients on the same core. This one yields the
//! core in between.

use object_store::Result;
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use ottla_base::background;
use ring::{digest, hmac};

/// Number of bytes after which the thread may yield its core.
const PIECE_BYTES: usize = 16 << 10;

/// A provider of SHA-256 and HMAC-SHA256, which are all that S3 requests need.
#[derive(Debug)]
pub struct YieldingSha256;

impl CryptoProvider for YieldingSha256 {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        match algorithm {
            DigestAlgorithm::Sha256 => Ok(Box::new(Digest {
                context: digest::Context::new(&digest::SHA256),
                output: None,
            })),
            _ => Err(unsupported()),
        }
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        match algorithm {
            DigestAlgorithm::Sha256 => Ok(Box::new(Hmac {
                context: hmac::Context::with_key(&key),
                output: None,
            })),
            _ => Err(unsupported()),
        }
    }

    fn sign(&self, _: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn Signer>> {
        Err(unsupported())
    }
}

fn unsupported() -> object_store::Error {
    object_store::Error::NotSupported {
        source: "requests to S3 are only signed with HMAC-SHA256".into(),
    }
}

struct Digest {
    context: digest::Context,
    /// Owns the bytes that `finish` returns.
    output: Option<digest::Digest>,
}

impl DigestContext for Digest {
    fn update(&mut self, data: &[u8]) {
        for piece in data.chunks(PIECE_BYTES) {
            self.context.update(piece);
            background::yield_if_due();
        }
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let output = self.output.insert(self.context.clone().finish());
        Ok(digest::Digest::as_ref(output))
    }
}

struct Hmac {
    context: hmac::Context,
    /// Owns the bytes that `finish` returns.
    output: Option<hmac::Tag>,
}

impl HmacContext for Hmac {
    fn update(&mut self, data: &[u8]) {
        // Only short strings are signed, so there is no need to yield.
        self.context.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let output = self.output.insert(self.context.clone().sign());
        Ok(hmac::Tag::as_ref(output))
    }
}

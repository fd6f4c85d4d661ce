//! Hashes for the signatures of S3 requests. The library's own provider hashes a part of 8 MiB
//! without yielding the core.

use object_store::Result;
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use ottla_base::background;
use ring::{digest, hmac};

const PIECE_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub struct YieldingSha256;

impl CryptoProvider for YieldingSha256 {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        match algorithm {
            DigestAlgorithm::Sha256 => Ok(Box::new(Digest(
                digest::Context::new(&digest::SHA256),
                None,
            ))),
            _ => Err(unsupported()),
        }
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        match algorithm {
            DigestAlgorithm::Sha256 => Ok(Box::new(Hmac(hmac::Context::with_key(&key), None))),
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

struct Digest(digest::Context, Option<digest::Digest>);

impl DigestContext for Digest {
    fn update(&mut self, data: &[u8]) {
        for piece in data.chunks(PIECE_BYTES) {
            self.0.update(piece);
            background::yield_if_due();
        }
    }

    fn finish(&mut self) -> Result<&[u8]> {
        Ok(digest::Digest::as_ref(
            self.1.insert(self.0.clone().finish()),
        ))
    }
}

struct Hmac(hmac::Context, Option<hmac::Tag>);

impl HmacContext for Hmac {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        Ok(hmac::Tag::as_ref(self.1.insert(self.0.clone().sign())))
    }
}

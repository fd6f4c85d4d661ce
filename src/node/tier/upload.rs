//! Multipart uploads, whose parts share the link with those of other segments.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use object_store::{MultipartUpload, PutPayload, PutResult, UploadPart, WriteMultipart};
use tokio::time::timeout;

use crate::error::{Result, failed};
use crate::limits::{Link, stall_timeout};
use crate::transfers::Transfers;

/// Size of the parts of an upload. Smaller objects take one request.
pub const PART_BYTES: usize = 8 << 20;

pub const PARTS_IN_FLIGHT: usize = 2;

/// A multipart upload. It is aborted if it is dropped, because the store would keep its parts.
pub struct Upload {
    key: String,
    parts: Option<WriteMultipart>,
}

impl Upload {
    /// `needs_timeouts` is true for a store whose client has none.
    pub fn new(
        key: &str,
        upload: Box<dyn MultipartUpload>,
        link: Arc<Link>,
        transfers: Arc<Transfers>,
        needs_timeouts: bool,
    ) -> Self {
        let limited = Limited {
            upload,
            link,
            transfers,
            needs_timeouts,
            size_bytes: 0,
        };
        Self {
            key: key.to_owned(),
            parts: Some(WriteMultipart::new_with_chunk_size(
                Box::new(limited),
                PART_BYTES,
            )),
        }
    }

    pub async fn write(&mut self, bytes: Bytes) -> Result<()> {
        if let Some(parts) = &mut self.parts {
            parts
                .wait_for_capacity(PARTS_IN_FLIGHT)
                .await
                .map_err(failed(&self.key))?;
            parts.put(bytes);
        }
        Ok(())
    }

    pub async fn finish(mut self) -> Result<()> {
        match self.parts.take() {
            Some(parts) => parts.finish().await.map(drop).map_err(failed(&self.key)),
            None => Ok(()),
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let (Some(parts), Ok(runtime)) =
            (self.parts.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(parts.abort());
        }
    }
}

struct Limited {
    upload: Box<dyn MultipartUpload>,
    link: Arc<Link>,
    transfers: Arc<Transfers>,
    needs_timeouts: bool,
    size_bytes: u64,
}

impl fmt::Debug for Limited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.upload.fmt(f)
    }
}

#[async_trait::async_trait]
impl MultipartUpload for Limited {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let (link, bytes) = (self.link.clone(), part.content_length() as u64);
        self.size_bytes += bytes;
        let request = in_time(
            self.needs_timeouts.then_some(bytes),
            self.upload.put_part(part),
        );
        let transfers = self.transfers.clone();
        async move { link.transfer(bytes, transfers.run(request)).await }.boxed()
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        // A file system syncs the whole file.
        in_time(
            self.needs_timeouts.then_some(self.size_bytes),
            self.upload.complete(),
        )
        .await
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        in_time(self.needs_timeouts.then_some(0), self.upload.abort()).await
    }
}

/// Applies the timeout for `bytes`, if they are given.
async fn in_time<T>(
    bytes: Option<u64>,
    request: impl Future<Output = object_store::Result<T>>,
) -> object_store::Result<T> {
    let Some(bytes) = bytes else {
        return request.await;
    };
    let response = timeout(stall_timeout(bytes), request).await;
    response.map_err(|error| object_store::Error::Generic {
        store: "file system",
        source: error.into(),
    })?
}

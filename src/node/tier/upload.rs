//! Multipart uploads to the object store.
//!
//! Each part waits for the `Link`, which limits the bytes that all uploads have in flight, and then
//! runs on the threads of `Transfers`, away from the requests of clients.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use object_store::{MultipartUpload, PutPayload, PutResult, UploadPart, WriteMultipart};
use tokio::time::timeout;

use crate::error::{Result, failed};
use crate::limits::{Link, stall_timeout};
use crate::transfers::Transfers;

/// Size of the parts of an upload. Smaller objects take one request.
pub const PART_BYTES: usize = 8 << 20;

/// Number of parts that one upload sends at a time.
pub const PARTS_IN_FLIGHT: usize = 2;

/// A multipart upload. It is aborted if it is dropped, because the store would keep its parts.
pub struct Upload {
    key: String,
    /// `None` once [`Upload::finish`] has taken it.
    parts: Option<WriteMultipart>,
}

impl Upload {
    /// `needs_timeouts` is true for a file system. The HTTP client of the other stores has its own
    /// timeouts.
    pub fn new(
        key: &str,
        upload: Box<dyn MultipartUpload>,
        link: Arc<Link>,
        transfers: Arc<Transfers>,
        needs_timeouts: bool,
    ) -> Self {
        let limited = LimitedUpload {
            upload,
            link,
            transfers,
            needs_timeouts,
            size_bytes: 0,
        };
        let parts = WriteMultipart::new_with_chunk_size(Box::new(limited), PART_BYTES);

        Self {
            key: key.to_owned(),
            parts: Some(parts),
        }
    }

    /// Appends to the object. Waits while [`PARTS_IN_FLIGHT`] parts are being sent.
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

    /// Sends the remaining parts, and creates the object.
    pub async fn finish(mut self) -> Result<()> {
        match self.parts.take() {
            Some(parts) => parts.finish().await.map(drop).map_err(failed(&self.key)),
            None => Ok(()),
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(parts) = self.parts.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(parts.abort());
        }
    }
}

/// An upload whose parts wait for the link, and run on the threads for transfers.
struct LimitedUpload {
    upload: Box<dyn MultipartUpload>,
    link: Arc<Link>,
    transfers: Arc<Transfers>,
    needs_timeouts: bool,
    /// Total size of the parts so far.
    size_bytes: u64,
}

impl fmt::Debug for LimitedUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.upload.fmt(f)
    }
}

impl LimitedUpload {
    /// Returns the timeout for a request that transfers `bytes`, if the store needs one.
    fn timeout_for(&self, bytes: u64) -> Option<Duration> {
        self.needs_timeouts.then(|| stall_timeout(bytes))
    }
}

#[async_trait::async_trait]
impl MultipartUpload for LimitedUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let bytes = part.content_length() as u64;
        self.size_bytes += bytes;

        let request = self.upload.put_part(part);
        let request = with_timeout(self.timeout_for(bytes), request);

        let link = self.link.clone();
        let transfers = self.transfers.clone();
        async move { link.transfer(bytes, transfers.run(request)).await }.boxed()
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        // A file system syncs the whole file now, so the timeout grows with its size.
        let limit = self.timeout_for(self.size_bytes);
        with_timeout(limit, self.upload.complete()).await
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        with_timeout(self.timeout_for(0), self.upload.abort()).await
    }
}

async fn with_timeout<T>(
    limit: Option<Duration>,
    request: impl Future<Output = object_store::Result<T>>,
) -> object_store::Result<T> {
    let Some(limit) = limit else {
        return request.await;
    };

    match timeout(limit, request).await {
        Ok(response) => response,
        Err(elapsed) => Err(object_store::Error::Generic {
            store: "file system",
            source: elapsed.into(),
        }),
    }
}

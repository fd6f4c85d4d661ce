//! TLS handshake, and the principal of the client certificate.
//!
//! The signature of the server takes up to several milliseconds, so it is computed on a blocking
//! thread, for at most as many clients at once as there are cores. A thousand reconnecting clients
//! therefore do not delay existing connections.
//!
//! A handshake occupies memory before the client has authenticated. Each listener limits the total
//! of this memory, and closes its oldest unauthenticated connections above the limit. A
//! `LoginClaim` is the share of one connection, and every byte read here is added to it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_config::SecurityProtocol;
use ottla_security::tls::{Identity, UnmappedName};
use ottla_tasks::spawn_blocking;
use rustls::ServerConnection;
use rustls::server::{Accepted, AcceptedAlert, Acceptor};
use thiserror::Error;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Socket, Tls};
use crate::buffers::BufferPool;
use crate::login_memory::LoginClaim;

/// TLS record type of handshake messages.
const HANDSHAKE: u8 = 0x16;
/// How long a rejected client may take to read the alert.
const ALERT_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of bytes that are read and discarded during that time.
const ALERT_DRAIN_BYTES_MAX: usize = 64 << 10;
/// Estimated size of a TLS session with a partial record. rustls may also retain all bytes of the
/// handshake.
const SESSION_BYTES: usize = 32 << 10;

/// Reason for a failed handshake.
#[derive(Debug, Error)]
pub enum HandshakeError {
    #[error("client closed the connection during the TLS handshake")]
    Gone,
    #[error("client without TLS on a TLS listener (check security.protocol of the client)")]
    NotTls,
    #[error("idle for {0:?} during the TLS handshake (connections.max.idle.ms)")]
    Idle(Duration),
    #[error("TLS handshake failed: {0}")]
    Failed(rustls::Error),
    #[error(transparent)]
    UnmappedName(#[from] UnmappedName),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl HandshakeError {
    /// Returns whether the failure should be reported to operators. Connections that close without
    /// sending data, such as port checks, are harmless.
    pub fn is_violation(&self) -> bool {
        !matches!(self, Self::Gone | Self::Io(_))
    }
}

/// TLS settings of a listener.
pub struct ListenerTls {
    pub identity: Arc<ArcSwap<Identity>>,
    /// Permits for computing handshake signatures, shared by all listeners.
    pub signers: Arc<Semaphore>,
    pub buffers: Arc<BufferPool>,
    /// Time limit for each of the two handshake steps that wait for the client: the ClientHello,
    /// and the rest of the handshake.
    pub step_max: Duration,
}

impl ListenerTls {
    /// Performs the handshake. Returns the connection, and the principal if the client sent a
    /// certificate.
    pub async fn open(
        &self,
        stream: TcpStream,
        protocol: SecurityProtocol,
        claim: &mut LoginClaim,
    ) -> Result<(Tls, Option<String>), HandshakeError> {
        let identity = self.identity.load_full();
        let session = match self.begin(&stream, &identity, claim).await {
            Ok(session) => session,
            Err(error) => return Err(close_after_alert(stream, error).await),
        };
        claim.add_retained(SESSION_BYTES);

        let mut tls = Tls::new(stream, session, self.buffers.clone());
        if let Err(error) = with_timeout(self.step_max, finish(&mut tls, claim)).await {
            // Send the TLS alert, if there is one.
            tls.flush()?;
            return Err(close_after_alert(tls.stream, error).await);
        }

        // On a SASL_SSL listener, the principal comes from the SASL authentication instead.
        let certificate = tls
            .session
            .peer_certificates()
            .and_then(|chain| chain.first());
        let principal = match certificate {
            Some(certificate) if protocol == SecurityProtocol::Ssl => {
                let user = identity.user(certificate)?;
                Some(format!("User:{user}"))
            }
            _ => None,
        };
        Ok((tls, principal))
    }

    /// Performs the handshake up to the server's response to the ClientHello, which is not sent
    /// yet.
    async fn begin(
        &self,
        stream: &TcpStream,
        identity: &Identity,
        claim: &mut LoginClaim,
    ) -> Result<ServerConnection, HandshakeError> {
        let hello = with_timeout(self.step_max, read_client_hello(stream, claim)).await?;

        // The blocking task owns the permit, because it continues if this future is cancelled.
        let signers = self.signers.clone();
        let permit = signers.acquire_owned().await.map_err(io::Error::other)?;
        let config = identity.server().clone();
        let signing = spawn_blocking(move || {
            let _permit = permit;
            hello.into_connection(config)
        });

        let session = signing.await.map_err(io::Error::other)?;
        session.map_err(|(error, alert)| refuse(stream, error, alert))
    }
}

async fn with_timeout<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    timeout(limit, step)
        .await
        .unwrap_or(Err(HandshakeError::Idle(limit)))
}

async fn read_client_hello(
    stream: &TcpStream,
    claim: &mut LoginClaim,
) -> Result<Accepted, HandshakeError> {
    // The first byte identifies a client without TLS, which gets a more helpful error than that of
    // rustls.
    let mut record_type = [0];
    let peeked_bytes = stream.peek(&mut record_type).await?;
    if peeked_bytes == 0 {
        return Err(HandshakeError::Gone);
    }
    if record_type != [HANDSHAKE] {
        return Err(HandshakeError::NotTls);
    }

    let mut acceptor = Acceptor::default();
    loop {
        stream.readable().await?;
        match acceptor.read_tls(&mut Socket(stream)) {
            Ok(0) => return Err(HandshakeError::Gone),
            Ok(bytes) => claim.add_retained(bytes),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error.into()),
        }

        match acceptor.accept() {
            Ok(Some(accepted)) => return Ok(accepted),
            Ok(None) => {}
            Err((error, alert)) => return Err(refuse(stream, error, alert)),
        }
    }
}

/// Sends the TLS alert without waiting. It normally fits into the send buffer of a new socket;
/// otherwise the client receives no alert.
fn refuse(stream: &TcpStream, error: rustls::Error, mut alert: AcceptedAlert) -> HandshakeError {
    let _ = alert.write_all(&mut Socket(stream));
    HandshakeError::Failed(error)
}

/// Completes the handshake.
async fn finish(tls: &mut Tls, claim: &mut LoginClaim) -> Result<(), HandshakeError> {
    loop {
        tls.flush()?;
        if tls.session.wants_write() {
            tls.stream.writable().await?;
            continue;
        }

        if !tls.session.is_handshaking() {
            return Ok(());
        }

        tls.stream.readable().await?;
        match tls.session.read_tls(&mut Socket(&tls.stream)) {
            Ok(0) => return Err(HandshakeError::Gone),
            Ok(bytes) => claim.add_retained(bytes),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error.into()),
        }

        tls.session
            .process_new_packets()
            .map_err(HandshakeError::Failed)?;
    }
}

/// Lets a rejected client read the alert. Closing a socket with unread data resets the connection
/// and discards the alert; clients would then assume a network failure and retry forever.
async fn close_after_alert(mut stream: TcpStream, error: HandshakeError) -> HandshakeError {
    // Only a failure in rustls produces an alert. After any other error, there is nothing to read.
    if matches!(error, HandshakeError::Failed(_)) {
        // Ignore errors and timeouts: the connection is closed in any case.
        let _ = timeout(ALERT_WAIT_MAX, shut_down_and_drain(&mut stream)).await;
    }
    error
}

/// Ends the output, and discards the input until the client closes the connection or has sent
/// [`ALERT_DRAIN_BYTES_MAX`].
async fn shut_down_and_drain(stream: &mut TcpStream) -> io::Result<()> {
    stream.shutdown().await?;

    let mut scratch = [0; 1024];
    let mut discarded_bytes = 0;
    while discarded_bytes < ALERT_DRAIN_BYTES_MAX {
        stream.readable().await?;
        match stream.try_read(&mut scratch) {
            Ok(0) => break,
            Ok(bytes) => discarded_bytes += bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

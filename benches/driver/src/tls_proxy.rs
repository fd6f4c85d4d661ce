//! A proxy through which the other commands reach a listener with TLS.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use clap::Args;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{BufReader, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

const BUFFER_BYTES: usize = 256 << 10;

#[derive(Args)]
pub struct Options {
    /// Address of the listener.
    #[arg(long)]
    to: String,
    /// The trusted certificate, in PEM.
    #[arg(long)]
    certificate: PathBuf,
}

/// Prints the address of the proxy, and runs until the process is killed.
pub async fn run(options: Options) -> Result<()> {
    let connector = connector(&options.certificate)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);

    loop {
        let (mut client, _) = listener.accept().await?;
        let broker = TcpStream::connect(&options.to).await?;
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;

        let server_name = broker.peer_addr()?.ip().into();
        let buffered = BufReader::with_capacity(BUFFER_BYTES, broker);
        let mut broker = connector.connect(server_name, buffered).await?;
        let (_, session) = broker.get_mut();
        session.set_buffer_limit(Some(BUFFER_BYTES));

        tokio::spawn(async move {
            copy_bidirectional_with_sizes(&mut client, &mut broker, BUFFER_BYTES, BUFFER_BYTES)
                .await
        });
    }
}

/// Returns a connector that trusts only this certificate.
fn connector(certificate: &Path) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificate)?)?;

    let config = ClientConfig::builder_with_provider(ottla_security::tls::cryptography().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

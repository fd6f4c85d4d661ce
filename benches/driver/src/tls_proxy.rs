//! A proxy through which the other commands reach a listener with TLS.

use std::path::PathBuf;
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
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&options.certificate)?)?;
    let config = ClientConfig::builder_with_provider(ottla_security::tls::cryptography().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    loop {
        let (mut client, _) = listener.accept().await?;
        let broker = TcpStream::connect(&options.to).await?;
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        let name = broker.peer_addr()?.ip().into();
        let mut broker = connector
            .connect(name, BufReader::with_capacity(BUFFER_BYTES, broker))
            .await?;
        broker.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES));
        tokio::spawn(async move {
            copy_bidirectional_with_sizes(&mut client, &mut broker, BUFFER_BYTES, BUFFER_BYTES)
                .await
        });
    }
}

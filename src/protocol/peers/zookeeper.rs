//! Minimal ZooKeeper client. It cannot change or delete a znode, has no watches, and does not
//! resume a session. It has two users:
//!
//! - `ottla zookeeper` reads the metadata of a stopped cluster, to convert it to a KRaft snapshot
//!   (decision 46).
//! - A container whose settings expect ZooKeeper starts as a single broker. It creates znodes, so
//!   that a second such container notices it and does not start a separate cluster (decision 48).
//!
//! Each frame starts with its length. A request continues with its id and operation, and a response
//! with that id, the server's transaction id and an error code. Strings and lists have a length of
//! 32 bits. The layouts are those of `zookeeper.jute`.

use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use md5::{Digest as _, Md5};
use ottla_base::{Clock as _, SystemClock};
use ottla_config::Address;
use ottla_security::kerberos::client_ticket::ClientTicket;
use ottla_security::sasl::gssapi;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;
use uuid::Uuid;

use super::connect::{Stream, dial};
use super::kerberos_tickets::random_bytes;
use super::login::{PeerSecret, User};
use super::{LoginError, PeerError, Security};

/// Time limit for reading one response.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of read requests that are sent before their responses have arrived.
const IN_FLIGHT_MAX: usize = 500;
/// Maximum size of a response, which limits the memory that a wrong length can occupy.
const FRAME_BYTES_MAX: u32 = 256 << 20;
/// Size of the id and the operation at the start of a request.
const REQUEST_HEADER_BYTES: u32 = 8;

/// The realm of DIGEST-MD5, which is fixed in ZooKeeper.
const DIGEST_REALM: &str = "zk-sasl-md5";
/// The number of uses of the server's nonce, which is used only once.
const DIGEST_NONCE_COUNT: &str = "00000001";
/// Selects authentication without integrity protection or encryption.
const DIGEST_PROTECTION: &str = "auth";

// Operations.
const CLOSE_SESSION: i32 = -11;
const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
const SYNC: i32 = 9;
const SASL: i32 = 102;

// Error codes.
const OK: i32 = 0;
const NO_NODE: i32 = -101;
const NO_AUTH: i32 = -102;
const NODE_EXISTS: i32 = -110;

/// Reason why a session or a request has failed.
#[derive(Debug, thiserror::Error)]
pub enum ZooKeeperError {
    #[error(transparent)]
    Connect(#[from] PeerError),
    #[error("SASL authentication failed; check the section Client of the JAAS file: {0}")]
    Login(LoginError),
    #[error("the connection has failed: {0}")]
    Io(io::Error),
    #[error(
        "the server has not opened a session. It may have no quorum, or require \
         zookeeper.ssl.client.enable"
    )]
    NoSession,
    #[error("invalid response")]
    Invalid,
    #[error(
        "no permission to read {0}. Run this command with the KAFKA_OPTS and the zookeeper.ssl \
         settings of the broker"
    )]
    Denied(String),
    #[error("no permission to create {0}")]
    CreationDenied(String),
    #[error("ZooKeeper error {0}")]
    Code(i32),
}

impl From<io::Error> for ZooKeeperError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<TryGetError> for ZooKeeperError {
    fn from(_: TryGetError) -> Self {
        Self::Invalid
    }
}

type Result<T, E = ZooKeeperError> = std::result::Result<T, E>;

/// The data of a znode, and the parts of its `Stat` that callers need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Znode {
    pub data: Vec<u8>,
    /// The transaction that has created it.
    pub creation_zxid: i64,
    /// Number of changes of the data.
    pub version: i32,
    /// Number of changes of the list of children.
    pub children_version: i32,
    pub has_children: bool,
}

#[derive(Clone, Copy)]
pub enum CreateMode {
    Persistent = 0,
    /// The server deletes the znode when the session ends.
    Ephemeral = 1,
}

/// A response whose header has been read.
struct Reply {
    code: i32,
    body: Bytes,
}

/// A session. It ends when it is idle for its timeout, and is unusable after an error.
pub struct ZooKeeper {
    stream: BufReader<Stream>,
    chroot: String,
    next_id: i32,
    /// The session timeout that the server has granted.
    pub session_timeout: Duration,
}

impl ZooKeeper {
    /// Opens a session and logs in. All later paths are relative to `chroot`.
    pub async fn connect(
        address: &Address,
        chroot: &str,
        security: &Security,
        session_timeout: Duration,
    ) -> Result<Self> {
        // There is no previous IP address to avoid, and no previous TLS configuration to fall back
        // to.
        let stream = dial(address, &mut None, security, None).await?;
        let mut stream = BufReader::new(stream);

        stream
            .write_all(&sized(&connect_request(session_timeout)))
            .await?;
        stream.flush().await?;

        // A server without a quorum, or one that expects TLS, just closes the connection.
        let mut response = read_frame(&mut stream)
            .await
            .map_err(|_| ZooKeeperError::NoSession)?;
        let _protocol_version = response.try_get_i32()?;
        let granted_ms = response.try_get_u32()?;

        let mut session = Self {
            stream,
            chroot: chroot.to_owned(),
            next_id: 1,
            session_timeout: Duration::from_millis(granted_ms.into()),
        };
        session
            .log_in(&address.host, security)
            .await
            .map_err(ZooKeeperError::Login)?;
        Ok(session)
    }

    /// Logs in with a password or with Kerberos. ZooKeeper has no mechanism for other credentials.
    async fn log_in(&mut self, host: &str, security: &Security) -> Result<(), LoginError> {
        let Some(credentials) = &security.login else {
            return Ok(());
        };

        match &credentials.secret {
            PeerSecret::Plain(user) => digest_login(self, user).await,
            PeerSecret::Ticket(tickets) => {
                let ticket = tickets.ticket(host).await?;
                gssapi_login(self, &ticket).await
            }
            _ => Ok(()),
        }
    }

    /// Sends a message of the SASL mechanism and returns that of the server.
    async fn send_sasl(&mut self, token: &[u8]) -> Result<Bytes, LoginError> {
        let mut body = self.call(SASL, token).await.map_err(io::Error::other)?;
        let reply = read_sized(&mut body).map_err(io::Error::other)?;
        Ok(reply)
    }

    /// Waits until the server has all changes that its leader has committed.
    pub async fn sync(&mut self) -> Result<()> {
        self.call(SYNC, b"/").await?;
        Ok(())
    }

    /// Returns one entry for each path, which is `None` if the znode does not exist.
    pub async fn data(&mut self, paths: &[String]) -> Result<Vec<Option<Znode>>> {
        self.read(GET_DATA, paths, decode_znode).await
    }

    /// Like [`Self::data`], with the names of the children.
    pub async fn children(&mut self, paths: &[String]) -> Result<Vec<Option<Vec<String>>>> {
        self.read(GET_CHILDREN, paths, decode_children).await
    }

    /// Returns the data of a znode. If it is missing, first creates it with `data` and an open ACL,
    /// along with its parents. Returns `None` if the znode was deleted in between.
    pub async fn read_or_create(
        &mut self,
        path: &str,
        data: &[u8],
        mode: CreateMode,
    ) -> Result<Option<Vec<u8>>> {
        if let Some(existing) = self.data_of(path).await? {
            return Ok(Some(existing));
        }

        // Only the result for the znode itself matters, because its parents may already exist.
        let full_path = format!("{}{path}", self.chroot);
        let requests = create_with_parents(&full_path, data, mode);
        let reply = self.pipeline_last(CREATE, requests).await?;

        match reply.code {
            // Another client may have created the znode in the meantime, with other data.
            OK | NODE_EXISTS => self.data_of(path).await,
            // NO_NODE means that a parent is still missing, so its creation has failed.
            NO_AUTH | NO_NODE => Err(ZooKeeperError::CreationDenied(full_path)),
            code => Err(ZooKeeperError::Code(code)),
        }
    }

    /// Returns the data of one znode, or `None` if it does not exist.
    async fn data_of(&mut self, path: &str) -> Result<Option<Vec<u8>>> {
        let mut znodes = self.data(&[path.to_owned()]).await?;
        let znode = znodes.pop().flatten();
        Ok(znode.map(|znode| znode.data))
    }

    /// Ends the session, which deletes its ephemeral znodes.
    pub async fn close(mut self) -> Result<()> {
        let empty_body = Vec::new();
        self.pipeline(CLOSE_SESSION, vec![empty_body]).await?;
        Ok(())
    }

    /// Sends a read request for each path. The result is `None` for a znode that does not exist.
    async fn read<T>(
        &mut self,
        operation: i32,
        paths: &[String],
        decode: fn(&mut Bytes) -> Result<T>,
    ) -> Result<Vec<Option<T>>> {
        let mut results = Vec::with_capacity(paths.len());
        for batch in paths.chunks(IN_FLIGHT_MAX) {
            let full_paths: Vec<String> = batch
                .iter()
                .map(|path| format!("{}{path}", self.chroot))
                .collect();
            let requests = full_paths.iter().map(|path| read_request(path)).collect();
            let responses = self.pipeline(operation, requests).await?;

            for (mut reply, path) in responses.into_iter().zip(full_paths) {
                match reply.code {
                    OK => results.push(Some(decode(&mut reply.body)?)),
                    NO_NODE => results.push(None),
                    NO_AUTH => return Err(ZooKeeperError::Denied(path)),
                    code => return Err(ZooKeeperError::Code(code)),
                }
            }
        }
        Ok(results)
    }

    /// Sends a request whose body is one string or buffer, and returns the body of the response.
    async fn call(&mut self, operation: i32, argument: &[u8]) -> Result<Bytes> {
        let reply = self.pipeline_last(operation, vec![sized(argument)]).await?;
        match reply.code {
            OK => Ok(reply.body),
            code => Err(ZooKeeperError::Code(code)),
        }
    }

    /// Like [`Self::pipeline`], but returns only the last response.
    async fn pipeline_last(&mut self, operation: i32, bodies: Vec<Vec<u8>>) -> Result<Reply> {
        let mut responses = self.pipeline(operation, bodies).await?;
        responses.pop().ok_or(ZooKeeperError::Invalid)
    }

    /// Sends one request per body without waiting in between, and returns their responses.
    async fn pipeline(&mut self, operation: i32, bodies: Vec<Vec<u8>>) -> Result<Vec<Reply>> {
        let first_id = self.next_id;
        let mut requests = Vec::new();
        for body in bodies {
            requests.put_u32(REQUEST_HEADER_BYTES + body.len() as u32);
            requests.put_i32(self.next_id);
            requests.put_i32(operation);
            requests.extend(body);
            self.next_id += 1;
        }

        // Sending and receiving overlap, because the server stops reading while its responses are
        // not read.
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let send = async {
            writer.write_all(&requests).await?;
            writer.flush().await?;
            Ok(())
        };
        let receive = read_replies(&mut reader, first_id..self.next_id);

        let ((), responses) = tokio::try_join!(send, receive)?;
        Ok(responses)
    }
}

/// Builds the request that opens a new session. It has neither an id nor an operation.
fn connect_request(session_timeout: Duration) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_i32(0); // Protocol version.
    body.put_i64(0); // Last transaction that this client has seen.
    body.put_i32(session_timeout.as_millis() as i32);
    body.put_i64(0); // Session id.
    body.extend(sized(&[0; 16])); // Session password.
    body.put_u8(0); // A read-only server is not acceptable.
    body
}

fn read_request(path: &str) -> Vec<u8> {
    const NO_WATCH: u8 = 0;

    let mut body = sized(path.as_bytes());
    body.put_u8(NO_WATCH);
    body
}

/// Builds the requests that create each parent of `path`, from the top, and then the znode itself.
fn create_with_parents(path: &str, data: &[u8], mode: CreateMode) -> Vec<Vec<u8>> {
    // The first slash is the root, which always exists.
    let mut requests: Vec<_> = path
        .match_indices('/')
        .skip(1)
        .map(|(end, _)| create_request(&path[..end], &[], CreateMode::Persistent))
        .collect();

    requests.push(create_request(path, data, mode));
    requests
}

/// Builds a request that creates a znode on which every client has all permissions.
fn create_request(path: &str, data: &[u8], mode: CreateMode) -> Vec<u8> {
    const ACL_COUNT: i32 = 1;
    const ALL_PERMISSIONS: i32 = 31;

    let mut body = [sized(path.as_bytes()), sized(data)].concat();
    body.put_i32(ACL_COUNT);
    body.put_i32(ALL_PERMISSIONS);
    body.extend([sized(b"world"), sized(b"anyone")].concat());
    body.put_i32(mode as i32);
    body
}

/// Decodes a GetData response: the data, followed by the `Stat` of the znode.
fn decode_znode(body: &mut Bytes) -> Result<Znode> {
    let data = read_sized(body)?.to_vec();

    let creation_zxid = body.try_get_i64()?;
    let _modification_zxid = body.try_get_i64()?;
    let _creation_time = body.try_get_i64()?;
    let _modification_time = body.try_get_i64()?;
    let version = body.try_get_i32()?;
    let children_version = body.try_get_i32()?;
    let _acl_version = body.try_get_i32()?;
    let _ephemeral_owner = body.try_get_i64()?;
    let _data_length = body.try_get_i32()?;
    let children_count = body.try_get_i32()?;

    Ok(Znode {
        data,
        creation_zxid,
        version,
        children_version,
        has_children: children_count > 0,
    })
}

/// Decodes a GetChildren response.
fn decode_children(body: &mut Bytes) -> Result<Vec<String>> {
    let count = body.try_get_i32()?;

    let mut names = Vec::new();
    for _ in 0..count {
        let bytes = read_sized(body)?.to_vec();
        let name = String::from_utf8(bytes).map_err(|_| ZooKeeperError::Invalid)?;
        names.push(name);
    }
    Ok(names)
}

/// Prefixes the bytes with their length.
fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Reads a string or buffer. Null has a negative length, and becomes empty.
fn read_sized(body: &mut Bytes) -> Result<Bytes> {
    let len = usize::try_from(body.try_get_i32()?).unwrap_or(0);
    if len > body.len() {
        return Err(ZooKeeperError::Invalid);
    }
    Ok(body.split_to(len))
}

/// Reads the responses to the requests with these ids, which must arrive in order.
async fn read_replies(
    stream: &mut (impl AsyncRead + Unpin),
    ids: Range<i32>,
) -> Result<Vec<Reply>> {
    let mut replies = Vec::new();
    for expected_id in ids {
        let mut frame = read_frame(stream).await?;
        let id = frame.try_get_i32()?;
        let _zxid = frame.try_get_i64()?;
        let code = frame.try_get_i32()?;
        if id != expected_id {
            return Err(ZooKeeperError::Invalid);
        }

        replies.push(Reply { code, body: frame });
    }
    Ok(replies)
}

/// Reads a frame without its length.
async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Result<Bytes> {
    let read = async {
        let len = stream.read_u32().await?;
        if len > FRAME_BYTES_MAX {
            return Err(ZooKeeperError::Invalid);
        }

        let mut frame = Vec::new();
        let read_bytes = stream.take(len.into()).read_to_end(&mut frame).await?;
        if read_bytes < len as usize {
            return Err(ZooKeeperError::Invalid);
        }
        Ok(frame.into())
    };

    timeout(READ_TIMEOUT, read).await.map_err(io::Error::from)?
}

/// Logs in with DIGEST-MD5 (RFC 2831). The server sends a nonce, the client answers with its own
/// nonce and a proof that it knows the password, and the server confirms with a proof of its own.
async fn digest_login(session: &mut ZooKeeper, user: &User) -> Result<(), LoginError> {
    let challenge = session.send_sasl(&[]).await?;
    let challenge = String::from_utf8_lossy(&challenge);
    let server_nonce = challenge
        .split(',')
        .find_map(|part| part.strip_prefix("nonce=\"")?.strip_suffix('"'))
        .ok_or_else(|| io::Error::other("the server does not offer DIGEST-MD5"))?;
    let client_nonce = Uuid::new_v4().simple().to_string();

    let client_proof = digest_proof(user, server_nonce, &client_nonce, "AUTHENTICATE");
    let fields = [
        "charset=utf-8".to_owned(),
        format!("username={:?}", user.name),
        format!("realm=\"{DIGEST_REALM}\""),
        format!("nonce=\"{server_nonce}\""),
        format!("nc={DIGEST_NONCE_COUNT}"),
        format!("cnonce=\"{client_nonce}\""),
        format!("digest-uri=\"zookeeper/{DIGEST_REALM}\""),
        format!("response={client_proof}"),
        format!("qop={DIGEST_PROTECTION}"),
    ];
    let response = fields.join(",");
    let confirmation = session.send_sasl(response.as_bytes()).await?;

    // The proof of the server differs only by its empty method.
    let server_proof = digest_proof(user, server_nonce, &client_nonce, "");
    if confirmation != format!("rspauth={server_proof}") {
        return Err(io::Error::other("the server has rejected the password").into());
    }
    Ok(())
}

/// Computes the `response-value` of RFC 2831, section 2.1.2.1, which defines the names A1 and A2.
fn digest_proof(user: &User, server_nonce: &str, client_nonce: &str, method: &str) -> String {
    // A1 binds the password to both nonces.
    let credentials = [&user.name, DIGEST_REALM, &user.password].map(latin1_if_possible);
    let credentials_hash = Md5::digest(credentials.join(&b':'));
    let nonces = format!(":{server_nonce}:{client_nonce}");
    let a1_hash = md5_hex(&[&credentials_hash[..], nonces.as_bytes()].concat());

    // A2 names the method and the service.
    let a2_hash = md5_hex(format!("{method}:zookeeper/{DIGEST_REALM}").as_bytes());

    let parts = [
        a1_hash.as_str(),
        server_nonce,
        DIGEST_NONCE_COUNT,
        client_nonce,
        DIGEST_PROTECTION,
        a2_hash.as_str(),
    ];
    md5_hex(parts.join(":").as_bytes())
}

fn md5_hex(bytes: &[u8]) -> String {
    let digest = u128::from_be_bytes(Md5::digest(bytes).into());
    format!("{digest:032x}")
}

/// Encodes the text in ISO 8859-1 if that has all its characters, otherwise in UTF-8, as RFC 2831
/// requires for the input of the hash.
fn latin1_if_possible(text: &str) -> Vec<u8> {
    let latin1: Option<Vec<u8>> = text.chars().map(|c| u8::try_from(c).ok()).collect();
    latin1.unwrap_or_else(|| text.into())
}

/// GSSAPI (RFC 4752) without a security layer.
async fn gssapi_login(session: &mut ZooKeeper, ticket: &ClientTicket) -> Result<(), LoginError> {
    // The initial sequence number stays far below the sign bit, which some servers reject.
    let sequence = u32::from(u16::from_be_bytes(random_bytes()?));

    // The AP request presents the ticket, with a timestamp that is encrypted behind a random block,
    // the confounder. The AP reply authenticates the server, and may contain its own key for the
    // next messages, the acceptor subkey.
    let confounder = random_bytes()?;
    let (pending, ap_request) =
        ticket.create_ap_request(SystemClock.now_ms(), sequence, &confounder)?;

    let ap_reply = session.send_sasl(&ap_request).await?;
    let (key, is_acceptor_subkey) = pending.check(&ap_reply)?;

    // The server answers an empty message with the security layers that it offers.
    let offer = session.send_sasl(&[]).await?;
    let choice = gssapi::choose(&key, is_acceptor_subkey, sequence, &offer)?;
    session.send_sasl(&choice).await?;
    Ok(())
}

//! ZooKeeper client for `ottla zookeeper` and for containers (decisions 46 and 48). It cannot
//! change or delete a znode, has no watches, and does not resume a session.
//!
//! Each frame starts with its length. A request continues with its id and operation, and a response
//! with that id, the server's transaction id and an error code. Strings and lists have a length of
//! 32 bits. The layouts are those of `zookeeper.jute`.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use md5::{Digest as _, Md5};
use ottla_base::{Clock as _, SystemClock};
use ottla_config::Address;
use ottla_security::kerberos::client_ticket::ClientTicket;
use ottla_security::sasl::gssapi;
use ottla_security::tls::random;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;
use uuid::Uuid;

use super::connect::{Stream, dial};
use super::kerberos_tickets::no_random_numbers;
use super::login::{PeerSecret, User};
use super::{LoginError, PeerError, Security};

const TIMEOUT: Duration = Duration::from_secs(30);
const IN_FLIGHT_MAX: usize = 500;
const FRAME_BYTES_MAX: u32 = 256 << 20;

const CLOSE_SESSION: i32 = -11;
const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
const SYNC: i32 = 9;
const SASL: i32 = 102;

const NO_NODE: i32 = -101;
const NO_AUTH: i32 = -102;
const NODE_EXISTS: i32 = -110;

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
        let mut stream = BufReader::new(dial(address, &mut None, security, None).await?);
        // Protocol version, last transaction, timeout, session id, session password, and no
        // read-only server.
        let timeout_ms = (session_timeout.as_millis() as i32).to_be_bytes();
        stream
            .write_all(&sized(
                &[&[0; 12][..], &timeout_ms, &[0; 8], &sized(&[0; 16]), &[0]].concat(),
            ))
            .await?;
        stream.flush().await?;
        let mut response = read_frame(&mut stream)
            .await
            .map_err(|_| ZooKeeperError::NoSession)?;
        let (_version, granted_ms) = (response.try_get_i32()?, response.try_get_u32()?);
        let mut session = Self {
            stream,
            chroot: chroot.to_owned(),
            next_id: 1,
            session_timeout: Duration::from_millis(granted_ms.into()),
        };
        let mut send = async |token: Vec<u8>| {
            let response = session
                .call(SASL, &token)
                .await
                .and_then(|mut body| read_sized(&mut body));
            response.map_err(|error| LoginError::from(io::Error::other(error)))
        };
        match security.login.as_ref().map(|login| &login.secret) {
            Some(PeerSecret::Plain(user)) => digest_login(user, &mut send).await,
            Some(PeerSecret::Ticket(tickets)) => match tickets.ticket(&address.host).await {
                Ok(ticket) => gssapi_login(&ticket, &mut send).await,
                Err(error) => Err(error),
            },
            _ => Ok(()),
        }
        .map_err(ZooKeeperError::Login)?;
        Ok(session)
    }

    /// Waits until the server has all changes that its leader has committed.
    pub async fn sync(&mut self) -> Result<()> {
        self.call(SYNC, b"/").await.map(drop)
    }

    /// Returns one entry for each path, which is `None` if the znode does not exist.
    pub async fn data(&mut self, paths: &[String]) -> Result<Vec<Option<Znode>>> {
        self.read(GET_DATA, paths, |body| {
            let (data, creation_zxid) = (read_sized(body)?.to_vec(), body.try_get_i64()?);
            body.try_copy_to_slice(&mut [0; 24])?;
            let (version, children_version) = (body.try_get_i32()?, body.try_get_i32()?);
            body.try_copy_to_slice(&mut [0; 16])?;
            Ok(Znode {
                data,
                creation_zxid,
                version,
                children_version,
                has_children: body.try_get_i32()? > 0,
            })
        })
        .await
    }

    /// Like [`Self::data`], with the names of the children.
    pub async fn children(&mut self, paths: &[String]) -> Result<Vec<Option<Vec<String>>>> {
        self.read(GET_CHILDREN, paths, |body| {
            let count = body.try_get_i32()?;
            (0..count)
                .map(|_| {
                    String::from_utf8(read_sized(body)?.to_vec())
                        .map_err(|_| ZooKeeperError::Invalid)
                })
                .collect()
        })
        .await
    }

    /// Returns the data of a znode. If it is missing, first creates it with `data` and an open ACL,
    /// along with its parents. Returns `None` if the znode was deleted in between.
    pub async fn read_or_create(
        &mut self,
        path: &str,
        data: &[u8],
        mode: CreateMode,
    ) -> Result<Option<Vec<u8>>> {
        let paths = [path.to_owned()];
        if let Some(znode) = self.data(&paths).await?.pop().flatten() {
            return Ok(Some(znode.data));
        }
        let path = format!("{}{path}", self.chroot);
        let parents = path.match_indices('/').skip(1);
        let mut requests: Vec<_> = parents
            .map(|(end, _)| create_request(&path[..end], &[], CreateMode::Persistent))
            .collect();
        requests.push(create_request(&path, data, mode));
        match self.pipeline(CREATE, requests.into_iter()).await?.pop() {
            Some((0 | NODE_EXISTS, _)) => Ok(self
                .data(&paths)
                .await?
                .pop()
                .flatten()
                .map(|znode| znode.data)),
            Some((NO_AUTH | NO_NODE, _)) => Err(ZooKeeperError::CreationDenied(path)),
            Some((code, _)) => Err(ZooKeeperError::Code(code)),
            None => Err(ZooKeeperError::Invalid),
        }
    }

    /// Ends the session, which deletes its ephemeral znodes.
    pub async fn close(mut self) -> Result<()> {
        self.pipeline(CLOSE_SESSION, [Vec::new()].into_iter())
            .await
            .map(drop)
    }

    async fn read<T>(
        &mut self,
        operation: i32,
        paths: &[String],
        decode: fn(&mut Bytes) -> Result<T>,
    ) -> Result<Vec<Option<T>>> {
        const NO_WATCH: u8 = 0;
        let mut results = Vec::with_capacity(paths.len());
        for paths in paths.chunks(IN_FLIGHT_MAX) {
            let paths: Vec<_> = paths
                .iter()
                .map(|path| format!("{}{path}", self.chroot))
                .collect();
            let bodies = paths
                .iter()
                .map(|path| [sized(path.as_bytes()), vec![NO_WATCH]].concat());
            for (response, path) in self
                .pipeline(operation, bodies)
                .await?
                .into_iter()
                .zip(paths)
            {
                results.push(match response {
                    (0, mut body) => Some(decode(&mut body)?),
                    (NO_NODE, _) => None,
                    (NO_AUTH, _) => return Err(ZooKeeperError::Denied(path)),
                    (code, _) => return Err(ZooKeeperError::Code(code)),
                });
            }
        }
        Ok(results)
    }

    async fn call(&mut self, operation: i32, argument: &[u8]) -> Result<Bytes> {
        match self
            .pipeline(operation, [sized(argument)].into_iter())
            .await?
            .pop()
            .ok_or(ZooKeeperError::Invalid)?
        {
            (0, body) => Ok(body),
            (code, _) => Err(ZooKeeperError::Code(code)),
        }
    }

    /// Returns the error code and the body of each response.
    async fn pipeline(
        &mut self,
        operation: i32,
        bodies: impl Iterator<Item = Vec<u8>>,
    ) -> Result<Vec<(i32, Bytes)>> {
        let (first_id, mut requests) = (self.next_id, Vec::new());
        for body in bodies {
            requests.put_u32(8 + body.len() as u32);
            requests.put_i32(self.next_id);
            requests.put_i32(operation);
            requests.extend(body);
            self.next_id += 1;
        }
        // The server stops reading while its responses are not read.
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let send = async {
            writer.write_all(&requests).await?;
            Ok(writer.flush().await?)
        };
        let receive = async {
            let mut responses = Vec::new();
            for expected in first_id..self.next_id {
                let mut frame = read_frame(&mut reader).await?;
                let (id, _zxid, code) = (
                    frame.try_get_i32()?,
                    frame.try_get_i64()?,
                    frame.try_get_i32()?,
                );
                if id != expected {
                    return Err(ZooKeeperError::Invalid);
                }
                responses.push((code, frame));
            }
            Ok(responses)
        };
        Ok(tokio::try_join!(send, receive)?.1)
    }
}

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

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Null has a negative length, and becomes empty.
fn read_sized(body: &mut Bytes) -> Result<Bytes> {
    let len = usize::try_from(body.try_get_i32()?).unwrap_or(0);
    (len <= body.len())
        .then(|| body.split_to(len))
        .ok_or(ZooKeeperError::Invalid)
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Result<Bytes> {
    let read = async {
        let (len, mut frame) = (stream.read_u32().await?, Vec::new());
        if len > FRAME_BYTES_MAX
            || stream.take(len.into()).read_to_end(&mut frame).await? < len as usize
        {
            return Err(ZooKeeperError::Invalid);
        }
        Ok(frame.into())
    };
    timeout(TIMEOUT, read).await.map_err(io::Error::from)?
}

/// DIGEST-MD5 (RFC 2831), with the fixed realm and service of ZooKeeper.
async fn digest_login(
    user: &User,
    mut send: impl AsyncFnMut(Vec<u8>) -> Result<Bytes, LoginError>,
) -> Result<(), LoginError> {
    const REALM: &str = "zk-sasl-md5";
    let challenge = send(Vec::new()).await?;
    let challenge = String::from_utf8_lossy(&challenge);
    let nonce = challenge
        .split(',')
        .find_map(|part| part.strip_prefix("nonce=\"")?.strip_suffix('"'));
    let nonce = nonce.ok_or_else(|| io::Error::other("the server does not offer DIGEST-MD5"))?;
    let own_nonce = Uuid::new_v4().simple();
    let hex = |bytes: &[u8]| format!("{:032x}", u128::from_be_bytes(Md5::digest(bytes).into()));
    let latin1 = |text: &str| {
        text.chars()
            .map(|c| u8::try_from(c).ok())
            .collect::<Option<Vec<u8>>>()
            .unwrap_or_else(|| text.into())
    };
    let secret = Md5::digest([&user.name, REALM, &user.password].map(latin1).join(&b':'));
    let key = hex(&[&secret[..], format!(":{nonce}:{own_nonce}").as_bytes()].concat());
    let proof = |method: &str| {
        let request = hex(format!("{method}:zookeeper/{REALM}").as_bytes());
        hex(format!("{key}:{nonce}:00000001:{own_nonce}:auth:{request}").as_bytes())
    };
    let response = format!(
        "charset=utf-8,username={:?},realm=\"{REALM}\",nonce=\"{nonce}\",nc=00000001,cnonce=\"\
         {own_nonce}\",digest-uri=\"zookeeper/{REALM}\",response={},qop=auth",
        user.name,
        proof("AUTHENTICATE")
    );
    if send(response.into()).await? != format!("rspauth={}", proof("")) {
        return Err(io::Error::other("the server has rejected the password").into());
    }
    Ok(())
}

/// GSSAPI (RFC 4752) without a security layer.
async fn gssapi_login(
    ticket: &ClientTicket,
    mut send: impl AsyncFnMut(Vec<u8>) -> Result<Bytes, LoginError>,
) -> Result<(), LoginError> {
    let (sequence, confounder) = random().zip(random()).ok_or_else(no_random_numbers)?;
    let sequence = u16::from_be_bytes(sequence).into();
    let (pending, token) = ticket.create_ap_request(SystemClock.now_ms(), sequence, &confounder)?;
    let (key, is_acceptors) = pending.check(&send(token).await?)?;
    let offer = send(Vec::new()).await?;
    send(gssapi::choose(&key, is_acceptors, sequence, &offer)?)
        .await
        .map(drop)
}

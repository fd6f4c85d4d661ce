//! Stand-in for the HTTP API of a schema registry, for tests.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use ottla_config::ClientConfig;
use parking_lot::Mutex;

use crate::Registry;

/// An HTTP server with fixed responses, which records the paths of the requests.
pub struct TestRegistry {
    pub url: String,
    paths: Arc<Mutex<Vec<String>>>,
}

impl TestRegistry {
    /// Serves pairs of path and body. A body that is a URL is sent as a redirect. Other paths get
    /// status 404.
    pub fn start(responses: &[(&str, &str)]) -> Self {
        let responses: HashMap<String, String> = responses
            .iter()
            .map(|&(path, body)| (path.to_owned(), body.to_owned()))
            .collect();
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let paths = Arc::new(Mutex::new(Vec::new()));

        let requested = paths.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let path = read_path(&stream);
                requested.lock().push(path.clone());
                respond(stream, responses.get(&path));
            }
        });

        Self { url, paths }
    }

    pub fn client(&self) -> Registry {
        Registry::open(Some(&self.url), &ClientConfig::default()).expect("a valid URL")
    }

    /// Returns the paths of all requests so far.
    pub fn paths(&self) -> Vec<String> {
        self.paths.lock().clone()
    }
}

/// Reads the head of a request, and returns its path.
fn read_path(stream: &TcpStream) -> String {
    let head: Vec<String> = BufReader::new(stream)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    head[0].split(' ').nth(1).expect("a path").to_owned()
}

fn respond(mut stream: TcpStream, response: Option<&String>) {
    let (status, body) = match response {
        Some(url) if url.starts_with("http") => (format!("307 Moved\r\nLocation: {url}"), ""),
        Some(body) => ("200 OK".to_owned(), body.as_str()),
        None => ("404 Not Found".to_owned(), ""),
    };

    let length = body.len();
    let _ = write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}"
    );
}

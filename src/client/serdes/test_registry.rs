//! Stand-in for the HTTP API of a schema registry, for tests.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use ottla_config::ClientConfig;
use parking_lot::Mutex;

use crate::Registry;

pub struct TestRegistry {
    pub url: String,
    paths: Arc<Mutex<Vec<String>>>,
}

impl TestRegistry {
    /// Serves pairs of path and body. A body that is a URL is sent as a redirect. Other paths get
    /// status 404.
    pub fn start(responses: &[(&str, &str)]) -> Self {
        let responses = responses
            .iter()
            .map(|&(path, body)| (path.to_owned(), body.to_owned()));
        let responses: HashMap<String, String> = responses.collect();
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let paths = Arc::new(Mutex::new(Vec::new()));
        let requested = paths.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let path = head[0].split(' ').nth(1).expect("a path");
                requested.lock().push(path.to_owned());
                let (status, body) = match responses.get(path) {
                    Some(url) if url.starts_with("http") => {
                        (format!("307 Moved\r\nLocation: {url}"), "")
                    }
                    Some(body) => ("200 OK".to_owned(), body.as_str()),
                    None => ("404 Not Found".to_owned(), ""),
                };
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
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

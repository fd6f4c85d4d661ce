//! The files of the page. `build.rs` embeds them; during development, they can come from a
//! directory.

use std::path::Path;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

/// Environment variable with a directory that replaces the embedded files.
pub const DIRECTORY_VARIABLE: &str = "OTTLA_CONSOLE_WEB_DIR";

const FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/web_files.rs"));

/// Content types by extension. Other files are not served.
const TYPES: [(&str, &str); 10] = [
    ("css", "text/css; charset=utf-8"),
    ("html", "text/html; charset=utf-8"),
    ("ico", "image/x-icon"),
    ("js", "text/javascript; charset=utf-8"),
    ("json", "application/json"),
    ("mjs", "text/javascript; charset=utf-8"),
    ("png", "image/png"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
    ("woff2", "font/woff2"),
];

/// An embedded file. `build.rs` generates the values.
struct File {
    /// Relative to `web/`.
    path: &'static str,
    etag: &'static str,
    plain: &'static [u8],
    gzip: &'static [u8],
}

/// Returns the file at the path of a request, or `None` if there is none.
pub async fn respond(
    directory: Option<&Path>,
    path: &str,
    headers: &HeaderMap,
) -> Option<Response> {
    let path = relative(path)?;
    let (_, extension) = path.rsplit_once('.')?;
    let &(_, content_type) = TYPES.iter().find(|(served, _)| *served == extension)?;

    let response = match directory {
        Some(directory) => {
            let content = tokio::fs::read(directory.join(path)).await.ok()?;
            content.into_response()
        }
        None => {
            let file = FILES.iter().find(|file| file.path == path)?;
            file.respond(headers)
        }
    };

    Some(([(header::CONTENT_TYPE, content_type)], response).into_response())
}

/// Returns the path below `web/`, unless it leads to a hidden file or out of the directory.
fn relative(path: &str) -> Option<&str> {
    let is_name = |segment: &str| !segment.is_empty() && !segment.starts_with('.');
    match path.strip_prefix('/')? {
        "" => Some("index.html"),
        path => path.split('/').all(is_name).then_some(path),
    }
}

impl File {
    /// Returns the content in the best encoding that the browser accepts, or status 304 if the
    /// browser has it already.
    fn respond(&self, request: &HeaderMap) -> Response {
        let entries = |name: header::HeaderName| {
            let value = request.get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().split(',').map(str::trim)
        };

        let mut response = if entries(header::IF_NONE_MATCH).any(|etag| etag == self.etag) {
            StatusCode::NOT_MODIFIED.into_response()
        } else if entries(header::ACCEPT_ENCODING).any(|encoding| encoding == "gzip") {
            ([(header::CONTENT_ENCODING, "gzip")], self.gzip).into_response()
        } else {
            self.plain.into_response()
        };

        // With `no-cache`, a browser checks the ETag before each use, so it sees an upgrade at
        // once.
        for (name, value) in [
            (header::ETAG, self.etag),
            (header::CACHE_CONTROL, "no-cache"),
            (header::VARY, "accept-encoding"),
        ] {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }

        response
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::Value;
    use sha2::{Digest, Sha256};

    use super::*;

    fn file(path: &str) -> &'static File {
        FILES.iter().find(|file| file.path == path).expect(path)
    }

    #[test]
    fn vendored_files_are_listed_and_unchanged() {
        let list: Value = serde_json::from_slice(file("vendor/vendor.json").plain).unwrap();
        let packages = list["packages"].as_array().unwrap().iter();
        let listed: BTreeMap<&str, String> = packages
            .flat_map(|package| package["files"].as_array().unwrap())
            .map(|entry| {
                (
                    entry["path"].as_str().unwrap(),
                    entry["sha256"].as_str().unwrap().to_owned(),
                )
            })
            .collect();

        let sha256 = |bytes: &[u8]| {
            Sha256::digest(bytes)
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<Vec<_>>()
                .concat()
        };
        let mut embedded: BTreeMap<&str, String> = FILES
            .iter()
            .filter_map(|file| Some((file.path.strip_prefix("vendor/")?, sha256(file.plain))))
            .collect();
        embedded.remove("vendor.json");

        assert_eq!(embedded, listed);
    }

    /// Returns the files that the browser loads together with `path`: the links of the HTML page,
    /// or the static imports of a JavaScript module.
    fn dependencies(path: &str) -> Vec<String> {
        const LINK_PREFIXES: [&str; 4] =
            [" href=\"", " src=\"", " from \"", "import.meta.resolve(\""];
        let text = str::from_utf8(file(path).plain).unwrap();

        let mut paths = Vec::new();
        for line in text.lines() {
            let is_doc_comment = line.trim_start().starts_with('*');
            if is_doc_comment {
                continue;
            }

            for prefix in LINK_PREFIXES {
                let Some(link) = quoted_after(line, prefix) else {
                    continue;
                };
                // In a module, only relative paths refer to files.
                if path == "index.html" || link.starts_with('.') {
                    paths.push(resolve(path, link));
                }
            }
        }
        paths
    }

    /// Returns the text between the first `prefix` and the next double quote.
    fn quoted_after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
        let (_, rest) = text.split_once(prefix)?;
        rest.split('"').next()
    }

    /// Returns the module of the first screen in `registry.js`.
    fn first_screen() -> &'static str {
        let registry = str::from_utf8(file("registry.js").plain).unwrap();
        let (_, screens) = registry.split_once("export const screens").unwrap();
        quoted_after(screens, "import(\"./").unwrap()
    }

    /// Resolves a link that is relative to the file `base`.
    fn resolve(base: &str, link: &str) -> String {
        let mut segments: Vec<&str> = base.split('/').collect();
        segments.pop();
        for segment in link.split('/') {
            match segment {
                "." => {}
                ".." => segments.truncate(segments.len() - 1),
                name => segments.push(name),
            }
        }
        segments.join("/")
    }

    #[test]
    fn the_first_page_has_at_most_100_kb() {
        let mut pending = vec!["index.html".to_owned(), first_screen().to_owned()];
        let mut loaded = BTreeSet::new();
        while let Some(path) = pending.pop() {
            if loaded.insert(path.clone()) {
                pending.extend(dependencies(&path));
            }
        }

        assert!(loaded.contains("vendor/htm/htm.module.js") && loaded.contains("ui/shell.js"));
        let bytes: usize = loaded.iter().map(|path| file(path).gzip.len()).sum();
        assert!(bytes <= 100_000, "{bytes} compressed bytes: {loaded:?}");
    }

    #[test]
    fn paths_stay_inside_the_directory() {
        assert_eq!(relative("/"), Some("index.html"));
        assert_eq!(relative("/screens/topics.js"), Some("screens/topics.js"));
        for path in [
            "/../a.js",
            "/a/../../a.js",
            "//etc/a.txt",
            "/.git/a.txt",
            "a.js",
        ] {
            assert_eq!(relative(path), None, "{path}");
        }
    }
}

//! Security headers of all responses.

use axum::http::HeaderValue;
use axum::response::Response;

/// A page loads only its own files and sends data only to this node, even if a record or a name
/// contains HTML. The hash is that of the import map in the console's `index.html`.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; \
    script-src 'self' 'sha256-6ME4eYpbtcQvvQL1qhExw5bB1R5b77Bd5v5lc62PGDw='; style-src 'self'; \
    connect-src 'self'; img-src 'self' data:; font-src 'self'; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'";

/// Adds the security headers that the response does not set itself.
pub fn with_policies(mut response: Response) -> Response {
    let policies = [
        ("cache-control", "no-store"),
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("cross-origin-resource-policy", "same-origin"),
        // With `no-referrer`, browsers can send `Origin: null`.
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
    ];

    let headers = response.headers_mut();
    for (name, value) in policies {
        if !headers.contains_key(name) {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }

    response
}

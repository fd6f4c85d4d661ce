"""Generated configurations, requests and logins. See README.md."""

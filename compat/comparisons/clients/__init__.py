"""Client libraries, frameworks, TLS and SASL. See README.md."""

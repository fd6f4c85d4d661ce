"""Checks of a running Ottla. See README.md."""

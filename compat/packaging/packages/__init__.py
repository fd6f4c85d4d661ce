"""The release packages."""

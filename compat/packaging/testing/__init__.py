"""The packages for test suites."""

"""The commands in the documentation, the alert rules and the dashboard."""

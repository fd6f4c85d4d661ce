"""`just qualify`, and its step for the commands of the README."""

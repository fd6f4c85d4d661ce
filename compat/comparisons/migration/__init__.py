"""The import from ZooKeeper, the live migration, and the move from a hosted cluster."""

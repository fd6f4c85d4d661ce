"""The differences of a new Kafka release, which compat/whats-new prints."""

"""Apache Kafka's own integration tests. See README.md."""

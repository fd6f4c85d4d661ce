"""Brokers and clusters of Ottla and Apache Kafka."""

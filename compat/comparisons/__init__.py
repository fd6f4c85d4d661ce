"""Comparisons with Apache Kafka: its tools, clients, responses and files."""

"""Clusters with nodes of both Apache Kafka and Ottla."""

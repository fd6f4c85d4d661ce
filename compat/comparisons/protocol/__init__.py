"""Responses, compared with Apache Kafka's field by field."""

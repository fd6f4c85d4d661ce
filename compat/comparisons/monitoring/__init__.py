"""The metrics, compared with the JMX exporter on Apache Kafka."""

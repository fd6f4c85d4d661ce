<?xml version="1.0" encoding="UTF-8"?>
<!-- The JMX exporter as a library, with the text formats of both generations. exporter.py sets the versions. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ottla.compat</groupId>
  <artifactId>jmx-exporter</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>io.prometheus.jmx</groupId><artifactId>collector</artifactId><version>${exporter.version}</version></dependency>
    <dependency><groupId>io.prometheus</groupId><artifactId>prometheus-metrics-exposition-formats</artifactId><version>${client.version}</version></dependency>
    <dependency><groupId>io.prometheus</groupId><artifactId>simpleclient_common</artifactId><version>0.16.0</version></dependency>
  </dependencies>
</project>

<?xml version="1.0" encoding="UTF-8"?>
<!-- Strimzi's config provider for Secrets, with which Apache Kafka reads the same server.config. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ottla.compat</groupId>
  <artifactId>strimzi-provider</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>io.strimzi</groupId><artifactId>kafka-kubernetes-config-provider</artifactId><version>1.2.2</version></dependency>
  </dependencies>
</project>

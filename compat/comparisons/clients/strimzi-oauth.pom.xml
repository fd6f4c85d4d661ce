<?xml version="1.0" encoding="UTF-8"?>
<!-- Strimzi's OAuth library, which test_strimzi_oauth.py runs in Apache Kafka. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ottla.compat</groupId>
  <artifactId>strimzi-oauth</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>io.strimzi</groupId><artifactId>kafka-oauth-server</artifactId><version>0.18.1</version></dependency>
  </dependencies>
</project>

<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars behind Spring's @EmbeddedKafka, which benches/test_brokers copies into compat/target/. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ottla.benches</groupId>
  <artifactId>embedded-kafka</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.springframework.kafka</groupId><artifactId>spring-kafka-test</artifactId><version>4.2.0</version></dependency>
  </dependencies>
</project>

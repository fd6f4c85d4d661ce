<?xml version="1.0" encoding="UTF-8"?>
<!-- The JUnit API that ../build compiles the extension against. At runtime, the test suite provides it. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ottla</groupId>
  <artifactId>ottla-testing-build</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.junit.jupiter</groupId><artifactId>junit-jupiter-api</artifactId><version>6.1.3</version></dependency>
  </dependencies>
</project>

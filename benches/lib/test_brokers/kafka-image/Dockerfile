# A substitute for the image apache/kafka that needs no image registry: Debian, its JRE, and Apache Kafka's jars.

ARG BASE
FROM $BASE
# The JRE's package fails to install without the directory for man pages.
RUN mkdir -p /usr/share/man/man1 && apt-get update && apt-get install -y --no-install-recommends openjdk-17-jre-headless
COPY libs /opt/kafka/libs
COPY log4j2.properties /opt/kafka/
COPY run archive-classes /etc/kafka/docker/
# Like the original, the image has archives of the loaded classes, with which both JVMs of a start are faster.
RUN /etc/kafka/docker/archive-classes
CMD ["/etc/kafka/docker/run"]

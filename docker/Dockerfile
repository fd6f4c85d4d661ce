# The images `ottla` (only the program), `ottla:tools` (replaces other Kafka images) and `ottla:strimzi`. See docs/operating/containers.md.
#
#   docker build -f docker/Dockerfile -t ottla .
#   docker build -f docker/Dockerfile -t ottla:tools --target tools .
#   docker build -f docker/Dockerfile -t ottla:strimzi --target strimzi .
#
# With `--build-arg BINARY=FILE`, the images contain that file of the build context and nothing is compiled.

ARG BASE=debian:bookworm-slim
ARG BINARY
# The builder without BuildKit runs every stage, so one stage handles both the source and a given binary.
ARG BUILDER=${BINARY:+$BASE}

FROM ${BUILDER:-rust:1.100.1-bookworm} AS build
ARG BINARY
WORKDIR /src
COPY . .
RUN if [ -z "$BINARY" ]; then CARGO_PROFILE_RELEASE_LTO=fat cargo build --release --locked --package ottla; fi
# The binary is linked dynamically, because a static glibc resolves host names differently from its host.
RUN install -D "${BINARY:-target/release/ottla}" /image/ottla \
    && /image/ottla version \
    && ldd /image/ottla | grep -o '/[^ ]*' | xargs cp --dereference --parents --target-directory=/image \
    && mkdir /data
# The license texts, and the records from which vulnerability scanners identify the copied libraries. packaging/images adds
# THIRD-PARTY-LICENSES to the build context.
RUN install -D --mode=644 --target-directory=/image/usr/share/doc/ottla ./*LICENSE* \
    && cp --recursive --dereference --parents /etc/os-release /etc/debian_version /usr/share/common-licenses /image \
    && mkdir -p /image/var/lib/dpkg/status.d \
    && for package in libc6 $(ldd /image/ottla | grep -q libgcc_s && echo libgcc-s1); do \
         dpkg --status "$package" >"/image/var/lib/dpkg/status.d/$package" || exit; \
         text=/usr/share/doc/$package/copyright; \
         [ ! -e "$text" ] || install -D --mode=644 "$text" "/image$text" || exit; \
       done

FROM $BASE AS tools
LABEL org.opencontainers.image.title=Ottla org.opencontainers.image.licenses=Apache-2.0 \
      org.opencontainers.image.description="A Kafka-compatible broker, with the scripts of other Kafka images"
# Many health checks call `nc -z`.
RUN apt-get update && apt-get install -y --no-install-recommends netcat-openbsd && rm -r /var/lib/apt/lists/*
COPY --from=build /image/ottla /usr/bin/ottla
COPY --from=build /image/usr/share/doc/ottla /usr/share/doc/ottla
COPY docker/tools /
# Testcontainers edits the scripts and adds its own. Group 0 covers other user ids, such as 1001 of Bitnami's image.
RUN useradd --uid 1000 --create-home appuser \
    && ottla install-tools /opt/kafka/bin && ottla install-tools /usr/bin \
    && mkdir -p /opt/bitnami/scripts/kafka && ln -s /opt/kafka /opt/bitnami/kafka \
    && ln -s /usr/bin/env /opt/bitnami/scripts/kafka/entrypoint.sh && ln -s /usr/bin/true /opt/bitnami/scripts/kafka/setup.sh \
    && ln -s /etc/kafka/docker/run /opt/bitnami/scripts/kafka/run.sh && ln -s /etc/kafka/docker/run /usr/bin/start-kafka.sh \
    && mkdir -p /etc/kafka/secrets /mnt/shared/config /var/lib/kafka/data /bitnami/kafka/data /data /kafka /tmp/kafka-logs /tmp/kraft-combined-logs \
    && set -- /etc/kafka /etc/confluent /opt/kafka /mnt/shared/config /var/lib/kafka /bitnami /data /kafka /tmp/*-logs \
    && chown -R 1000:0 "$@" && chmod -R g+w "$@"
USER 1000
ENV KAFKA_HOME=/opt/kafka OTTLA_CONTAINER=true
WORKDIR /home/appuser
VOLUME /var/lib/kafka/data
EXPOSE 9092
# No ENTRYPOINT and no HEALTHCHECK, like Apache Kafka's image: Testcontainers replaces the command with a shell.
CMD ["/etc/kafka/docker/run"]

FROM $BASE AS strimzi
LABEL org.opencontainers.image.title=Ottla org.opencontainers.image.licenses=Apache-2.0 \
      org.opencontainers.image.description="A Kafka-compatible broker for Strimzi's operator (preview)"
COPY --from=build /image/ottla /usr/bin/ottla
COPY --from=build /image/usr/share/doc/ottla /usr/share/doc/ottla
COPY docker/strimzi /
RUN useradd --uid 1001 --gid 0 kafka && ottla install-tools /opt/kafka/bin
USER 1001
WORKDIR /opt/kafka
# No ENTRYPOINT: the operator passes its script as the argument.
CMD ["/opt/kafka/kafka_run.sh"]

FROM scratch
LABEL org.opencontainers.image.title=Ottla org.opencontainers.image.licenses=Apache-2.0 \
      org.opencontainers.image.description="A Kafka-compatible broker in one native binary"
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /data /data
USER 65532:65532
VOLUME /data
EXPOSE 9092 9644
HEALTHCHECK --interval=5s --timeout=6s --start-period=60s CMD ["/ottla", "ready", "--container"]
# Implies --container if other arguments, such as --override, replace the CMD.
ENV OTTLA_CONTAINER=true
ENTRYPOINT ["/ottla"]
# Reads the settings from variables. To use a mounted server.properties instead, pass its path as the only argument.
CMD ["--container"]

#!/bin/sh
# Ottla reads a few Java options, such as the allowed URLs of OAuth keys.
export KAFKA_OPTS="$KAFKA_OPTS $STRIMZI_JAVA_SYSTEM_PROPERTIES"
exec /usr/bin/ottla strimzi run

# docker build -f docker/Dockerfile -t ottla . && docker compose -f docker/compose-cluster.yaml up
# Three nodes, each a broker and a controller. Clients on this machine connect to localhost:9092, 9192 or 9292, other containers
# to ottla-1:19092 and so on. The web console is at http://localhost:9644.

x-node: &node
  image: ${OTTLA_IMAGE:-ottla}
  # A node flushes its logs before it stops.
  stop_grace_period: 1m

x-settings: &settings
  # `ottla random-uuid` generates an id for another cluster.
  CLUSTER_ID: b3R0bGEtY29tcG9zZS0wMQ
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@ottla-1:9093,2@ottla-2:9093,3@ottla-3:9093
  KAFKA_LISTENERS: HOST://:9092,NETWORK://:19092,CONTROLLER://:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,NETWORK:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: NETWORK
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2
  KAFKA_OTTLA_CONSOLE_LISTENERS: ":9644"
  # Like the ports for clients, the console needs no login. Only this machine and the other containers can reach it.
  KAFKA_OTTLA_CONSOLE_ANONYMOUS_CHANGES_ENABLE: "true"

services:
  ottla-1:
    <<: *node
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:${OTTLA_PORT_1:-9092},NETWORK://ottla-1:19092
    ports:
      - "127.0.0.1:${OTTLA_PORT_1:-9092}:9092"
      - "127.0.0.1:${OTTLA_CONSOLE_PORT:-9644}:9644"
    volumes:
      - data-1:/data

  ottla-2:
    <<: *node
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:${OTTLA_PORT_2:-9192},NETWORK://ottla-2:19092
    ports:
      - "127.0.0.1:${OTTLA_PORT_2:-9192}:9092"
    volumes:
      - data-2:/data

  ottla-3:
    <<: *node
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:${OTTLA_PORT_3:-9292},NETWORK://ottla-3:19092
    ports:
      - "127.0.0.1:${OTTLA_PORT_3:-9292}:9092"
    volumes:
      - data-3:/data

volumes:
  data-1:
  data-2:
  data-3:

# docker compose -f docker/compose.yaml up
# Clients on this machine connect to localhost:9092, other containers to ottla:19092. The web console is at http://localhost:9644.
# With Prometheus at http://localhost:9090: docker compose -f docker/compose.yaml --profile monitoring up

services:
  ottla:
    image: ${OTTLA_IMAGE:-ottla}
    build:
      context: ..
      dockerfile: docker/Dockerfile
    command:
      - --override=listeners=HOST://:9092,NETWORK://:19092,CONTROLLER://localhost:9093
      - --override=advertised.listeners=HOST://localhost:${OTTLA_PORT:-9092},NETWORK://ottla:19092
      - --override=listener.security.protocol.map=HOST:PLAINTEXT,NETWORK:PLAINTEXT,CONTROLLER:PLAINTEXT
      - --override=inter.broker.listener.name=NETWORK
      - --override=log.dirs=/data
      - --override=ottla.console.listeners=:9644
      # Like the port for clients, the console needs no login. Only this machine and the other containers can reach it.
      - --override=ottla.console.anonymous.changes.enable=true
    ports:
      - "127.0.0.1:${OTTLA_PORT:-9092}:9092"
      - "127.0.0.1:${OTTLA_CONSOLE_PORT:-9644}:9644"
    volumes:
      - data:/data
    # The node flushes its logs before it stops.
    stop_grace_period: 1m

  prometheus:
    image: prom/prometheus
    profiles: [monitoring]
    ports:
      - "127.0.0.1:9090:9090"
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro

volumes:
  data:

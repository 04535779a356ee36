# Three nodes and a gateway on one machine, without TLS, for development. Build the image first; see docs/install.md.
name: nokv

x-image: &image
  image: nokv
  pull_policy: never

x-node: &node
  <<: *image
  environment:
    NOKV_SERVE_JOIN: &nodes node1:20160,node2:20160,node3:20160
  healthcheck:
    test: [CMD, nokv, health, --ready]
    interval: 5s
    start_period: 2m
  mem_limit: 1g
  restart: unless-stopped
  stop_grace_period: 1m

services:
  node1:
    <<: *node
    command: [--advertise-addr, "node1:20160"]
    volumes: ["data1:/data"]
  node2:
    <<: *node
    command: [--advertise-addr, "node2:20160"]
    volumes: ["data2:/data"]
  node3:
    <<: *node
    command: [--advertise-addr, "node3:20160"]
    volumes: ["data3:/data"]

  # Creates the cluster the first time, and changes nothing afterwards.
  init:
    <<: *image
    entrypoint: [nokv, cluster, init, --addr, *nodes, --timeout, 2m]
    healthcheck: {disable: true}
    depends_on: [node1, node2, node3]

  gateway:
    <<: *image
    entrypoint: [nokv, gateway, --addr, *nodes, --http, "0.0.0.0:8080", --redis, "0.0.0.0:6379", --open]
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:6379:6379"]
    healthcheck: {disable: true}
    restart: unless-stopped
    depends_on:
      init: {condition: service_completed_successfully}

volumes:
  data1:
  data2:
  data3:

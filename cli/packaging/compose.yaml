# Three nodes on one machine: cli/packaging/build-image && docker compose -f cli/packaging/compose.yaml up --wait
# Containers on this network reach any node as `fulmar`; the host reaches the first at 127.0.0.1:6379.
name: fulmar

x-node: &node
  image: fulmar
  pull_policy: never
  restart: unless-stopped
  # A node gives up by itself if its drain or snapshot makes no progress.
  stop_grace_period: 6h
  mem_limit: 512m
  networks:
    default:
      aliases: [fulmar]
  healthcheck:
    test: [CMD, fulmar, ping, --ready]
    interval: 2s
    timeout: 5s
    start_period: 1h

x-settings: &settings
  FULMAR_CLUSTER: "true"
  FULMAR_JOIN: fulmar:16379
  FULMAR_BOOTSTRAP_EXPECT: "3"
  FULMAR_LAYOUT: ${FULMAR_LAYOUT:-spread}
  # Set this to "refuse" for the layout "whole".
  FULMAR_MINORITY: ${FULMAR_MINORITY:-serve}
  FULMAR_SHARDS: "1"
  FULMAR_HTTP_HOSTS: fulmar
  FULMAR_SENTINEL_PORT: "26379"
  FULMAR_MEMCACHED_PORT: "11211"

services:
  fulmar-1:
    <<: *node
    environment: {<<: *settings, FULMAR_ANNOUNCE: fulmar-1}
    volumes: [fulmar-1:/var/lib/fulmar]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8379:8379"]
  fulmar-2:
    <<: *node
    environment: {<<: *settings, FULMAR_ANNOUNCE: fulmar-2}
    volumes: [fulmar-2:/var/lib/fulmar]
  fulmar-3:
    <<: *node
    environment: {<<: *settings, FULMAR_ANNOUNCE: fulmar-3}
    volumes: [fulmar-3:/var/lib/fulmar]

volumes:
  fulmar-1:
  fulmar-2:
  fulmar-3:

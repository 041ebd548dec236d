# Three nodes, and a shell that is connected to them. See docs/guides/several-hosts.md.
name: tenfold

# Only n1 builds the image, because concurrent builds of one tag can fail. The others must not look for it in a registry.
x-image: &image
  image: tenfold
  pull_policy: never

x-token: &token
  TENFOLD_TOKEN: ${TENFOLD_TOKEN:?set TENFOLD_TOKEN to at least 16 random characters}

x-node: &node
  <<: *image
  environment: *token
  init: true
  restart: unless-stopped
  stop_grace_period: 30s

# The first address of --join creates the cluster, unless its volume or another node has one.
# A client on the host reaches all nodes through any one published port. With all three, it survives the loss of a node.
services:
  n1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: >-
      tenfold serve --dir /data/host --listen 0.0.0.0:7400 --advertise n1:7400 --name n1
      --init --expect 3 --join n1:7400,n2:7400,n3:7400
    ports: ["127.0.0.1:7400:7400"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    command: >-
      tenfold serve --dir /data/host --listen 0.0.0.0:7400 --advertise n2:7400 --name n2
      --init --expect 3 --join n1:7400,n2:7400,n3:7400
    ports: ["127.0.0.1:7401:7400"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    command: >-
      tenfold serve --dir /data/host --listen 0.0.0.0:7400 --advertise n3:7400 --name n3
      --init --expect 3 --join n1:7400,n2:7400,n3:7400
    ports: ["127.0.0.1:7402:7400"]
    volumes: ["n3:/data"]

  shell:
    <<: *image
    profiles: [tools]
    environment:
      <<: *token
      TENFOLD_ADDRESS: n1:7400,n2:7400,n3:7400
    healthcheck:
      disable: true
    command: bash

volumes:
  n1:
  n2:
  n3:

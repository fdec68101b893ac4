# Three nodes with a volume each, and a service that joins them into a cluster and exits. See docs/tutorials/quickstart.md.
#   docker compose up -d --build      APIs and web interface at http://127.0.0.1:8200, 8201 and 8202
#   docker compose run --rm setup     again after a restart, when the nodes are sealed

x-node: &node
  image: conclave:local
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck: # up, whether sealed or not: a sealed node takes part in the cluster
    test: ["CMD-SHELL", "VAULT_ADDR=http://127.0.0.1:8200 conclave status >/dev/null 2>&1; [ $$? -ne 1 ]"]
    interval: 5s
    timeout: 3s
    retries: 12

services:
  node-1:
    <<: *node
    build: # for all services: parallel builds of one tag can fail
      context: .
      args: { CONCLAVE_REVISION: "${CONCLAVE_REVISION:-}" } # see Dockerfile
    hostname: node-1
    environment: { BAO_RAFT_NODE_ID: node-1, BAO_API_ADDR: "http://node-1:8200", BAO_CLUSTER_ADDR: "https://node-1:8201" }
    ports: ["127.0.0.1:8200:8200"]
    volumes: ["data-1:/conclave/data", "./deploy/compose/conclave.hcl:/conclave/config/conclave.hcl:ro"]

  node-2:
    <<: *node
    hostname: node-2
    environment: { BAO_RAFT_NODE_ID: node-2, BAO_API_ADDR: "http://node-2:8200", BAO_CLUSTER_ADDR: "https://node-2:8201" }
    ports: ["127.0.0.1:8201:8200"]
    volumes: ["data-2:/conclave/data", "./deploy/compose/conclave.hcl:/conclave/config/conclave.hcl:ro"]

  node-3:
    <<: *node
    hostname: node-3
    environment: { BAO_RAFT_NODE_ID: node-3, BAO_API_ADDR: "http://node-3:8200", BAO_CLUSTER_ADDR: "https://node-3:8201" }
    ports: ["127.0.0.1:8202:8200"]
    volumes: ["data-3:/conclave/data", "./deploy/compose/conclave.hcl:/conclave/config/conclave.hcl:ro"]

  # WARNING: writes the unseal key and the root token to the volume `keys`. For trying things out only.
  setup:
    image: conclave:local
    pull_policy: never
    restart: "no"
    entrypoint: ["/bin/sh", "/conclave/setup.sh"]
    command: []
    depends_on: [node-1, node-2, node-3]
    volumes: ["keys:/conclave/keys", "./deploy/compose/setup.sh:/conclave/setup.sh:ro"]

volumes:
  data-1:
  data-2:
  data-3:
  keys:

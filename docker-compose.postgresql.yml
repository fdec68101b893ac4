# Three nodes without volumes on PostgreSQL, and a service that initialises and unseals them. See docs/guides/operate/storage.md.
#   export POSTGRES_PASSWORD="$(openssl rand -hex 16)"                  keep it: the database remembers the first one
#   docker compose -f docker-compose.postgresql.yml up -d --build       APIs at http://127.0.0.1:8200, 8201 and 8202
#   docker compose -f docker-compose.postgresql.yml run --rm setup      again after a restart, when the nodes are sealed
name: conclave-postgresql # its volume `keys` is not that of docker-compose.yml

x-environment: &environment
  PGPASSWORD: "${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD to a password of your choice}"

x-node: &node
  image: conclave:local
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  depends_on: [postgresql]
  tmpfs: ["/tmp:mode=1777"] # the node's cache
  volumes: ["./deploy/compose/postgresql.hcl:/conclave/config/conclave.hcl:ro"]
  healthcheck: # up, whether sealed or not, and with or without the database
    test: ["CMD-SHELL", "VAULT_ADDR=http://127.0.0.1:8200 conclave read sys/health standbyok=true sealedcode=200 uninitcode=200 haunhealthycode=200 drsecondarycode=200"]
    interval: 5s
    timeout: 3s
    retries: 12

services:
  # One server without a standby or backups. The image makes the user a superuser, which Conclave does not need.
  postgresql:
    image: "${POSTGRES_IMAGE:-docker.io/library/postgres:17}"
    restart: unless-stopped
    environment:
      POSTGRES_USER: conclave
      POSTGRES_PASSWORD: "${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD to a password of your choice}"
    volumes: ["database:/var/lib/postgresql/data"]

  node-1:
    <<: *node
    build: # for all services: parallel builds of one tag can fail
      context: .
      args: { CONCLAVE_REVISION: "${CONCLAVE_REVISION:-}" } # see Dockerfile
    hostname: node-1
    environment: { <<: *environment, BAO_API_ADDR: "http://node-1:8200", BAO_CLUSTER_ADDR: "https://node-1:8201" }
    ports: ["127.0.0.1:8200:8200"]

  node-2:
    <<: *node
    hostname: node-2
    environment: { <<: *environment, BAO_API_ADDR: "http://node-2:8200", BAO_CLUSTER_ADDR: "https://node-2:8201" }
    ports: ["127.0.0.1:8201:8200"]

  node-3:
    <<: *node
    hostname: node-3
    environment: { <<: *environment, BAO_API_ADDR: "http://node-3:8200", BAO_CLUSTER_ADDR: "https://node-3:8201" }
    ports: ["127.0.0.1:8202:8200"]

  # WARNING: writes the unseal key and the root token to the volume `keys`. For trying things out only.
  setup:
    image: conclave:local
    pull_policy: never
    restart: "no"
    entrypoint: ["/bin/sh", "/conclave/setup.sh"]
    command: []
    environment: { STORAGE: postgresql }
    depends_on: [node-1, node-2, node-3]
    volumes: ["keys:/conclave/keys", "./deploy/compose/setup.sh:/conclave/setup.sh:ro"]

volumes:
  database:
  keys:

spring:
  config.import: vault://secret/shop/config
  datasource.url: jdbc:postgresql://${PGHOST}:${PGPORT:5432}/${PGDATABASE}?sslmode=${PGSSLMODE:prefer}
  task.scheduling.pool.size: 2 # A query that waits for a connection must not delay DatabaseAccount.retry.
  cloud.vault:
    uri: ${VAULT_ADDR}
    fail-fast: true
    ssl: # Remove this block if Java already trusts the server's CA.
      trust-store: file:${VAULT_CACERT}
      trust-store-type: PEM
    authentication: ${VAULT_AUTH_METHOD:approle}
    app-role:
      role-id: ${VAULT_ROLE_ID:}
      secret-id: ${VAULT_SECRET_ID:}
    kubernetes:
      role: shop
      service-account-token-file: ${VAULT_JWT_FILE:}
    # Renew or replace the token and the account five minutes before they expire. The TTLs must be well above that.
    session.lifecycle:
      refresh-before-expiry: 5m
      expiry-threshold: 6m
    config.lifecycle:
      expiry-threshold: 5m

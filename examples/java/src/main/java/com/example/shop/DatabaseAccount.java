package com.example.shop;

import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.util.Credentials;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;
import org.springframework.vault.core.lease.SecretLeaseContainer;
import org.springframework.vault.core.lease.domain.RequestedSecret;
import org.springframework.vault.core.lease.event.SecretLeaseCreatedEvent;

/** Gives the connection pool a database account, and replaces it before its lease or its token expires. */
@Component
class DatabaseAccount {
    private static final Logger log = LoggerFactory.getLogger(DatabaseAccount.class);
    // An account from spring.cloud.vault.database ends at its max TTL. A rotating secret is replaced.
    private static final RequestedSecret ACCOUNT = RequestedSecret.rotating("database/creds/reader");

    private final SecretLeaseContainer leases;
    private final HikariDataSource pool;
    private final AtomicBoolean failed = new AtomicBoolean();

    DatabaseAccount(SecretLeaseContainer leases, HikariDataSource pool) {
        this.leases = leases;
        this.pool = pool;

        // By default, Spring replaces a lease only in its last seconds.
        leases.setExpiryPredicate(SecretLeaseContainer.NO_LEASE_ID.or(
                lease -> lease.getLeaseDuration().compareTo(leases.getExpiryThreshold()) <= 0));
        leases.addErrorListener((event, error) -> {
            log.warn("request for {} failed: {}", event.getSource().getPath(), error.getMessage());
            if (event.getSource().equals(ACCOUNT)) {
                failed.set(true);
            }
        });
        leases.register(ACCOUNT, event -> {
            if (event instanceof SecretLeaseCreatedEvent created) {
                use(created.getSecrets());
            }
        });
        if (pool.getUsername() == null) {
            throw new IllegalStateException("no database account");
        }
    }

    private void use(Map<String, Object> account) {
        pool.setCredentials(Credentials.of((String) account.get("username"), (String) account.get("password")));
        log.info("using the account {}", account.get("username"));
        evictConnections();
        // The pool may just be opening a connection with the old account, which that eviction misses.
        CompletableFuture.delayedExecutor(5, TimeUnit.SECONDS).execute(this::evictConnections);
    }

    private void evictConnections() {
        if (pool.isRunning()) {
            pool.getHikariPoolMXBean().softEvictConnections(); // Running queries finish on their old connections.
        }
    }

    /** Spring gives a secret up after one failed request. A restart of the container requests all secrets again. */
    @Scheduled(fixedDelay = 2000)
    void retry() {
        if (failed.getAndSet(false)) {
            leases.stop();
            leases.start();
        }
    }
}

package com.example.shop;

import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

/** Stands for your application. docs/guides/clients/java.md shows how to run it. */
@SpringBootApplication
@EnableScheduling
public class Shop {
    private static final Logger log = LoggerFactory.getLogger(Shop.class);

    private final JdbcTemplate database;
    private final String apiKey;

    Shop(JdbcTemplate database, @Value("${api_key}") String apiKey) {
        this.database = database;
        this.apiKey = apiKey;
    }

    public static void main(String[] args) {
        SpringApplication.run(Shop.class, args);
    }

    @Scheduled(fixedDelay = 1000)
    void work() {
        try {
            log.info("{} products", database.queryForObject("SELECT count(*) FROM products", Long.class));
        } catch (DataAccessException error) {
            log.warn("query failed: {}", error.getMostSpecificCause().getMessage());
        }
    }
}

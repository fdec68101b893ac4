"""ACME: a small client, the hosts that answer challenges, and the tests."""

"""ACME: a small client, the hosts that respond to challenges, and the tests."""

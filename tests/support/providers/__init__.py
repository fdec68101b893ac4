"""Servers and mocks of external providers, all on loopback."""

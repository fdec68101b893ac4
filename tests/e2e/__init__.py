"""Tests with real processes, servers and tools."""

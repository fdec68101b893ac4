"""Writes documents as programs in Go do, because scripts compare them: JSON and YAML."""

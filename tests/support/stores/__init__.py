"""Real external stores that tests start for themselves."""

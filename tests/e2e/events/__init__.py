"""Events, webhooks, reports, the audit chain and traces on real nodes; `make test-events` runs the `check_*.py` files."""

"""Tests with a real control plane, for `make test-kubernetes`. `conclave-0.1.0.tgz` is the chart of commit c90a1c8."""

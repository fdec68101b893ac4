"""Tests with a real control plane, for `make test-kubernetes`. The archives are the charts of c90a1c8 and 98a0df56."""

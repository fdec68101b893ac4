"""Tests with a real control plane, for `make suite NAME=kubernetes`. The archive is the last release's chart."""

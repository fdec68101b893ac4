"""Runs the levels, suites and fault runs of the Makefile, and prints one summary. `steps.py` lists them."""

"""The benchmarks. Each module here is a command; docs/internals/benchmarks.md lists them and explains the method."""

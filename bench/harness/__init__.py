"""What the benchmarks share: clusters of real processes, the load generator, and the check for noise."""

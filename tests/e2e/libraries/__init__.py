"""The example applications in Go, Java and Node, built and started as their guides say, against a cluster."""

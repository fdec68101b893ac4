"""Parsers and writers without state: HCL, Go's templates and durations, PEM, X.509, and text as people save it."""

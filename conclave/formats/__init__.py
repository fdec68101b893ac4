"""Code without state for all layers: HCL, Go's templates and durations, PEM, X.509, TLS, text, files and back-off."""

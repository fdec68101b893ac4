"""`conclave setup -dir`, with real processes."""

"""The barrier beside bare AES-GCM, and each layer above it: `python -m bench.barrier`."""

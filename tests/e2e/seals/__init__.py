"""Automatic unseal: key services on loopback, and drills with real processes (`make fault NAME=seals`)."""

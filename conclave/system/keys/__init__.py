"""Replaces every key that is older than the last full epoch. See docs/internals/adr/0047-key-epochs.md."""

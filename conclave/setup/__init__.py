"""`conclave setup`: founds a cluster on this machine, or joins one. See docs/internals/adr/0053-setup.md."""

"""The commands, one file per group. Only `conclave.cli.REGISTRY` refers to them."""

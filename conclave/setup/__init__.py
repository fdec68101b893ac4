"""`conclave setup`: founds a cluster on this machine, or joins one. See docs/internals/adr/0053-setup.md.

This package has the machine's side; start with `machine.py`. The steps of the command are in `cli/setup/`.
"""

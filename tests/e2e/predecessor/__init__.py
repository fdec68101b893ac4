"""The last release's manual, example plugin, chart values and `setup` work unchanged with this checkout.

The release's own tests follow its pages. `release.py` takes them from git, and `programs.py` gives them this
checkout's server. PREDECESSOR names another commit than the last one in docs/internals/releases.md.
"""

"""The key/value engine: `v1.py` keeps one value for each path, `v2.py` its versions."""

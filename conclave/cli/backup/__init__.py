"""The steps of `conclave backup`, which the snapshot commands share.

`archives.py` reads a cluster's archives, and `enabling.py` changes them. `fetching.py` downloads a time without a server, and
`restoring.py` sends it to one.
"""

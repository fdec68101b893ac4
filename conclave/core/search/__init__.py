"""Search for secrets by path, key name and custom metadata, limited to what a token could find by listing and reading.

* `searching.py`: one search, from the mounts to a page of results
* `visibility.py`: how much of each secret a token may see
* `indexes.py`, `index.py`: a node's indexes in memory; the index of one mount, and how it follows the feed
* `entries.py`: what an index holds, and how words match it

Start with `searching.py`. The reasons are in docs/internals/adr/0024-search.md.
"""

"""Archives: snapshots and the write sets between them, in a directory or a bucket. Start with `segment.py`.

`catalog.py` finds the objects that a date needs, `bundle.py` downloads them into one file, and `replay.py` turns that into a
state. `survey.py` tells which dates can be restored. See docs/internals/adr/0041-archives.md.
"""

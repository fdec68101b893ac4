"""The soak (`make soak`), and tests of the resources of real nodes. Start with `__main__.py`."""

"""The soak (`make fault NAME=soak`), and tests of the resources of real nodes. Start with `__main__.py`."""

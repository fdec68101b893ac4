"""The fields of requests: decoding of bodies, marks in declarations, and common kinds of values. Start with `bodies.py`."""

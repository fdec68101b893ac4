"""Plants faults in the core, and checks that its tests notice them. Start at `__main__.py`.

The faults that matter most here are a forgotten statement and a forgotten part of a condition. The library mutmut generates
neither, and skips properties. So `generating.py` makes the faults; Coverage.py selects the tests, and pytest runs them.
"""

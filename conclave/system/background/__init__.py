"""Background work that belongs to no other package: one module for each. `system/assembly.py` lists it with its level."""

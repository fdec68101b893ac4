"""The rotation of a mount's own credential. Start with `credential.py`; `schedule.py` has its record."""

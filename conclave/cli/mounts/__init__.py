"""What the commands `secrets` and `auth` share. Start with `kinds.py`."""

"""Reading loaded snapshots, and recovering secrets and mounts from them into the live state. Start with `service.py`."""

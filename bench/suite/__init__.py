"""The measurements that `python -m bench` runs."""

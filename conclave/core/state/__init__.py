"""The replicated state: applies entries, proposes writes, and gives a request its view. Start with `state_machine.py`."""

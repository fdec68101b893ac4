"""Guided setups. `index.py` lists them and enables a mount, `methods.py` sets up a login, and `team.py` onboards a team."""

"""The object that a question names. `routes.py` finds its routes, and `existence.py` tells whether it exists."""

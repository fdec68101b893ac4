"""How much load one process takes: connections (`capacity.py`, `descriptors.py`) and requests (`admission.py`)."""

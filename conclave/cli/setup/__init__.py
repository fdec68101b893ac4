"""The dialogue and the steps of `conclave setup`. Start with `procedure.py`; `conclave/setup/` has the machine's side."""

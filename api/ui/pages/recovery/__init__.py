"""Recovery: `loading.py` loads the state of a time, `browsing.py` shows it, and `actions.py` copies from it.

`differences.py` compares it with the present.
"""

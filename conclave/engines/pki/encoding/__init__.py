"""Keys, names, extensions and serial numbers, between the API's fields and DER. Start with `fields.py` and `formats.py`."""

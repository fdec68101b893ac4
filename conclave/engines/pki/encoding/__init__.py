"""Keys, names, extensions and serial numbers, between the API's fields and DER."""

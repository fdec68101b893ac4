"""Service registration, the init job, the injector and operators, against a stand-in for the API server."""

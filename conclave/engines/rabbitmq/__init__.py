"""The rabbitmq engine. Start with `engine.py`."""

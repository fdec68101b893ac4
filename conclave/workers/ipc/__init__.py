"""What the main process and its workers share: messages, channels, and the shared memory. Start with `messages.py`."""

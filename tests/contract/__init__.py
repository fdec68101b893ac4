"""The contract test of each engine and auth method that changes an external system."""

"""The client in one file, on Linux and under Wine."""

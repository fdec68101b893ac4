"""The web interface in Chromium. The quick tests leave out the marks `ui` and `slow`; `make test-ui` runs all."""

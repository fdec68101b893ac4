"""The web interface in Chromium. The quick tests leave out the marks `ui` and `slow`; `make suite NAME=ui` runs all."""

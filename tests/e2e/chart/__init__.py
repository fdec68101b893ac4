"""The Helm chart and the image: `make suite NAME=chart`."""

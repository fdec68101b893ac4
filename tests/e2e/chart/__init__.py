"""The Helm chart and the image: `make test-chart`."""

"""For Kubernetes: the injector, the API server's plugins and their set-up, and the Secret of `operator bootstrap`."""

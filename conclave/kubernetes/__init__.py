"""Programs that run in a Kubernetes cluster beside the server: the injector, and the Secret of `operator bootstrap`."""

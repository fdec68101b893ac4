"""Programs that run in a Kubernetes cluster beside the server: the injector, the API server's plugins, and more."""

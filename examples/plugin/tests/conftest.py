pytest_plugins = ["conclave.sdk.testing"]

"""The set-up of an application, which `application create` and the web interface share."""

"""What tests share: fakes, and the external systems that tests start for themselves."""

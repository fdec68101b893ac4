"""Real nodes whose keys are in SoftHSM, or in the transit engine of a real OpenBao."""

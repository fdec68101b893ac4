"""What the packs hold: one of everything that a release can store. Each file has the additions of one release."""

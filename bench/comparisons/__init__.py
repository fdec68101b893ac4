"""Short comparisons that decide the headline figures: with the peers, with distance, and with the last release."""

"""Short comparisons in alternating rounds: with the peers, with distance, and between nodes or folders."""

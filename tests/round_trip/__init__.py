"""What a write accepts, a read returns unchanged."""

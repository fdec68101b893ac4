"""What the commands that replace keys share, and `operator rotate -all`."""

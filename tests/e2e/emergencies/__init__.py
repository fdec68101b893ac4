"""Each emergency on real processes, repaired with the commands of its page. Start reading at `on_call`."""

"""Archives of real nodes, through routes and commands only. `chaos` is the fault run, and `oracle` judges its restores."""

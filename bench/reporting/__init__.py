"""Results as JSON, tables, plots and flame graphs."""

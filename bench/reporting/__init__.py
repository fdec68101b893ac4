"""Results as JSON, tables and flame graphs."""

"""What importers work with: the contexts of an import, and its report. `system/importing/` runs it."""

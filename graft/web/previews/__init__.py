"""Bounded previews of results and artifacts, and downloads of the tables in results."""

"""The separation of steps from their member and from the steps of other namespaces."""

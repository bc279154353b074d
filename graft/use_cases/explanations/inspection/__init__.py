"""Read models of the run and flow pages. Each has a bounded size, whatever the size of the run."""

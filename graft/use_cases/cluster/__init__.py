"""Administration of clusters, and the processes of `graft serve` and `graft dev`."""

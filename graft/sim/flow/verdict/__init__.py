"""The worth of a simulation's result: which tasks really ran (`tasks`), and which values were invented (`invented`)."""

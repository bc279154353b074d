"""The variables and the working directory that a local run takes from the command that starts or continues it."""

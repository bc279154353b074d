"""The runs that start, message and wait for each other, as a local command or a program sees them."""

"""The values and exceptions that a flow receives and passes on, which must be the same in every execution."""

"""The comparison of an execution with its journal: which calls match, and what is reported if one does not."""

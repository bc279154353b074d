"""Reading of the workflow state, and evaluation of expressions against it."""

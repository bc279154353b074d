"""Give operators their Python meaning on values that JSON stores in another form.

This pass runs between linking and type checking. It infers the Python type (`graft.plan.python_types`) of every
expression, and wraps an operation in the `python` form only where its stored operands would give a different result.
Values of unknown type are checked at run time instead (`graft.expressions.dataflow`).

::

    flows        the types of variables, node by node
    inference    one expression
    rules        one operation

Rejected: type tags in stored results, which would change what every client and log reads.
"""

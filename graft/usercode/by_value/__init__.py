"""Tasks that a worker cannot import, such as those of a script, a notebook or a test.

The caller pickles each one with the variables that it references (`pickling`), and writes it to a file in the flow's
directory (`files`), from which a worker loads it (`loading`). The plan holds only a digest, as part of the target. So a
redefined task is a different target with a different cache key, and the pickle stays out of the replicated state.

Importing the script in the worker, as `multiprocessing` does, was rejected: it repeats top-level side effects and loses
the variables that were set under the `__main__` guard.
"""

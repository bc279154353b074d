"""Support for the worker pools of joblib, `multiprocessing` and `concurrent.futures` in Python steps."""

"""The methods of `BookKeeperAdmin`, by subject. Their docstrings are the API reference.

Each method imports its implementation when it is called, so that commands start quickly.
"""

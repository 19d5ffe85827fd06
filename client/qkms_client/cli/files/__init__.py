"""Reads the data and secrets of a command from files or stdin, and writes its results.

A new file appears complete or not at all. Begin with `data`.
"""

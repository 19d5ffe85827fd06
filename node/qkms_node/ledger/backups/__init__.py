"""Records the age of the newest backups, and cuts the changes between two backups into frames.

A restore must bring back every change, without a rule for each command. So a frame holds the last value of each
changed row, not commands: merging runs no rule, and the frames of different nodes may overlap.
Begin with `frames.py`.
"""

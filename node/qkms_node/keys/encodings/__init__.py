"""Reads, validates and writes key material in the encodings that other software uses. Begin with `forms.py`."""

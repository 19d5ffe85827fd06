"""The configuration files of a KME and of a network of KMEs."""

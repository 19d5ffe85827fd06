"""Types the commands of the manual, as an operator would."""

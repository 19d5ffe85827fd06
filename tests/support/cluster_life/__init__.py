"""One cluster with every recommended protection, its stages from the manual, and the check after each."""

"""State machines that send random commands to the ledger and compare it with a model, one for each subject."""

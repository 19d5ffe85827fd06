"""The cryptographic constructions and formats that clients and nodes share."""

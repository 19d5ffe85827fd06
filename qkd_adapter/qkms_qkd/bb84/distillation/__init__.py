"""Classical post-processing of a link: from detector clicks to a secret key, over an authenticated channel."""

"""Key delivery to SAEs, from direct links and over trusted relays."""

"""Keys that two parties share: sessions between services, and keys for encryptors (SAEs)."""

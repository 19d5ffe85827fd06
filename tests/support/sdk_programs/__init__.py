"""Programs that use the SDK in a process of their own. They import no other test code."""

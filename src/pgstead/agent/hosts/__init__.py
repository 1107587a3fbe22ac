"""Check existing hosts, and remove machines from them."""

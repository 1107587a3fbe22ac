"""What an import does on the leader's machine."""

"""What a user does with a stack's state: export, import, move or rebuild it."""

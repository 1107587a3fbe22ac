"""Operations on a stack's state: export, import, move or rebuild it."""

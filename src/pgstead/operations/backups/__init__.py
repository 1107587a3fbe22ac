"""Operations on backups: take, check, preview and restore them."""

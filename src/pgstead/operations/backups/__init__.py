"""What a user does with backups: take, check, preview and restore them."""

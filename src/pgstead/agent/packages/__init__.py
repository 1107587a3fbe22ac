"""Install and upgrade packages with apt."""

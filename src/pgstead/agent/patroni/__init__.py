"""What runs beside Patroni."""

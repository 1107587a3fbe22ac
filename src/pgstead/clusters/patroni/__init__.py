"""A Patroni cluster: its members, its dynamic configuration, restarts, rebuilds and slots."""

"""An etcd cluster: its members, its users, and its disk space."""

"""What runs on the machines of etcd."""

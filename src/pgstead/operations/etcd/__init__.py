"""Repairs of a stack's etcd clusters."""

"""Clusters that machines form: etcd, Patroni, and the content of PostgreSQL.

A platform makes machines; this package adds what their memberships need: a place in the
cluster before they start, a switchover before they stop, never below quorum.
"""

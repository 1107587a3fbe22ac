"""Certificates, as the servers present them."""

"""The scripts of HAProxy and keepalived, and the drain of a load balancer."""

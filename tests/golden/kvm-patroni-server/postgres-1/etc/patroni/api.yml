# Managed by pgstead: what is changed here is put back.
# A client that stalls holds a worker until its time is over. The sizes apply from Patroni's next start.
restapi:
  thread_pool_size: 32
  request_queue_size: 1024
  handshake_timeout: 5

"""How clients reach a stack: endpoints, connection strings, certificates and psql."""

"""The service `agent`: what all of its tasks share."""

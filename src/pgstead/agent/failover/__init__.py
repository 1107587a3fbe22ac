"""Fencing a silent leader through its standbys, and proving that a successor has every commit."""

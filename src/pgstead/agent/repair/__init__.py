"""The task `repair`: what `up` would repair without asking, with nobody watching."""

"""Major upgrades, their fallback, and the installed versions."""

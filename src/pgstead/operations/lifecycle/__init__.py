"""A stack from its first file to its end: `doctor`, `init`, `up`, `stop`, `start` and `destroy`."""

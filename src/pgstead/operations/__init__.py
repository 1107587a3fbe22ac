"""The operations that a user runs on a stack: a folder for each subject."""

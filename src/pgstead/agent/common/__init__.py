"""The one way to write a file, run a program, wait, quote SQL, count WAL and print a size."""

"""`python -m pgstead`: the command line."""

from pgstead.cli import main

if __name__ == "__main__":  # a process that `multiprocessing` starts imports this, too
    main()

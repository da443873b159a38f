"""python -m millrace is the command millrace-worker."""

from ._command import main

if __name__ == "__main__":
    main()

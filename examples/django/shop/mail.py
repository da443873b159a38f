def send(to: str, text: str) -> None:
    """A real shop would call its mail provider here."""
    print(f"to {to}: {text}", flush=True)

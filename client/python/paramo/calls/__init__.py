"""Internal helpers that check the arguments of calls, and run the calls."""

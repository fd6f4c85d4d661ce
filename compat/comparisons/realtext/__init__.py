"""Real text, written and read back."""

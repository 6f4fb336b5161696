"""The manual says what the code does, and its examples run as they stand."""

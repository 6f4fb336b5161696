"""``ddq work``: flags.py is the command, running.py its worker, and printing.py its output."""

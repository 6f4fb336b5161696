"""Explains late topics and dead tasks, for the console and the command line."""

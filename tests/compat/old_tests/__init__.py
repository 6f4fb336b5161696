"""Runs the previous release's own tests of the libraries and the CLI against this checkout."""

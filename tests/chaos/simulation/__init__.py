"""Tests of the simulation that runs the whole system in virtual time."""

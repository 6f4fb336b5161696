"""Simulates time, processes, disks and the network. Imports nothing of ddq."""

"""Simulates the processes of Valkey and Sentinel. A real Valkey runs the scripts.

tests/chaos/simulation/conformance compares their behaviour with that of the real programs,
and lists the known simplifications.
"""

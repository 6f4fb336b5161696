"""Level 1: the specification by example traces, and the model of the barrier."""

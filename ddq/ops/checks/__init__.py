"""The checks that only ``ddq store check`` runs. Servers run those of ddq/store/runtime/checks."""
